//! Kernel forwarding changes the host only as documented.

use cygnet_lab::peers::cygnet::{config_file, program};

use super::*;

fn sysctls(node: &str) -> Result<String> {
    let output = in_node(node, "sysctl").args(["-a", "-r", "forwarding|accept_ra$|be_liberal"]).output()?;
    let lines = String::from_utf8(output.stdout)?;
    // Connection tracking may not be loaded at first, so only the settings that are on count.
    Ok(lines.lines().filter(|line| !line.ends_with("= 0")).collect::<Vec<_>>().join("\n"))
}

#[test]
fn a_stopped_standby_does_not_forward_and_one_command_restores_the_host() -> Result<()> {
    enter::lab(|| {
        let (mut all, _standing) = start()?;
        let clean = || {
            in_node("lb2", program()?)
                .args(["forward", "clean", "--config", &config_file("lb2")])
                .output()
                .context("clean")
        };
        until(LIMIT, "lb2 to forward", || Ok(sysctls("lb2")?.contains("forwarding").then_some(())))?;
        let refused = clean()?;
        ensure!(!refused.status.success() && String::from_utf8(refused.stderr)?.contains("is running"));
        all.node_mut("lb2")?.stop()?;
        ensure!(
            !sysctls("lb2")?.contains("forwarding") && nft("lb2", "list tables")?.contains("cygnet_forward")
        );
        for _ in 0..2 {
            let cleaned = clean()?;
            ensure!(cleaned.status.success(), "{cleaned:?}");
            ensure!(nft("lb2", "list ruleset")?.is_empty() && !sysctls("lb2")?.contains("be_liberal"));
        }
        Ok(())
    })
}

#[test]
fn a_saved_ruleset_does_not_bring_a_removed_service_back() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        let saved = nft("lb1", "list ruleset")?;
        all.node("lb1")?.apply(&cluster().text().replace("forward = \"kernel\"\n", ""))?;
        let is_gone = || {
            until(LIMIT, "the rules to go", || {
                Ok((!nft("lb1", "list tables")?.contains("cygnet_forward")).then_some(()))
            })
        };
        is_gone()?;
        command::run_with_input("nsenter", &["--net=/run/netns/lb1", "--", "nft", "-f", "-"], &saved)?;
        is_gone()?;
        ensure!(!sysctls("lb1")?.contains("forwarding"), "{}", sysctls("lb1")?);
        Ok(())
    })
}

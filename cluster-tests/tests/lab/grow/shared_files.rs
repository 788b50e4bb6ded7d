//! Passwords, CAs and pages travel with the configuration.

use std::fs;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command;
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::until;

use super::{GROW, cygnet, own, path, run, serve, status_has};

const SITE: &str = "[[site]]
names = ['staff.localhost']
tls = { client_authorities = 'ca.crt', client_required = true }
http = { basic_auth = 'shared:users' }
rule = [{ respond = 200, file = 'page.html' }]
";

/// Returns the hash of the password that all users have.
fn write_users(users: &[&str]) -> Result<String> {
    let hash = command::run("openssl", &["passwd", "-apr1", "secret"])?.trim().to_owned();
    fs::write(path("sites/users"), users.iter().map(|user| format!("{user}:{hash}\n")).collect::<String>())?;
    Ok(hash)
}

/// The client's certificate is its own CA.
fn write_certificate() -> Result<()> {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=staff -days 365 -keyout {} -out {}",
        path("client.key"),
        path("client.crt")
    );
    command::run("openssl", &arguments.split(' ').collect::<Vec<_>>())?;
    fs::copy(path("client.crt"), path("sites/ca.crt"))?;
    Ok(())
}

/// The body and the status.
fn request(address: &str, user: &str, has_certificate: bool) -> Result<String> {
    let mut curl = in_node(CLIENT, "curl");
    curl.args(["-sk", "-m", "2", "--noproxy", "*", "-w", " %{http_code}", "-u", &format!("{user}:secret")]);
    curl.args(["--connect-to", &format!("::{address}"), "https://staff.localhost/"]);
    if has_certificate {
        curl.args(["--cert", &path("client.crt"), "--key", &path("client.key")]);
    }
    Ok(String::from_utf8(curl.output()?.stdout)?)
}

fn gets(address: &str, user: &str, expected: &str) -> Result<()> {
    until(LIMIT, &format!("{expected} for {user} at {address}"), || {
        Ok(request(address, user, true)?.ends_with(expected).then_some(()))
    })
}

#[test]
fn an_empty_machine_joins_and_serves_passwords_and_client_certificates() -> Result<()> {
    enter::lab(|| {
        let _pair = Pair::build()?;
        command::run("mount", &["-t", "tmpfs", "state", "/var/lib"])?;
        let first = own(443).to_string();
        let vip = format!("{VIP}:443");
        fs::create_dir(path("sites"))?;
        fs::write(path("sites/page.html"), "welcome")?;
        write_certificate()?;
        write_users(&["anna"])?;
        let mut lb1 = serve(SITE)?;
        gets(&first, "bert", "401")?;

        write_users(&["anna", "bert"])?;
        status_has("lb1", &["sites/users differs from what runs"])?;
        ensure!(run("lb1", "reload", 0)?.contains("~ file users"));
        gets(&first, "bert", "welcome 200")?;

        let printed = run("lb1", GROW, 0)?;
        ensure!(!printed.contains("the second machine needs"), "{printed}");
        // The nodes of the lab share their file system.
        for file in ["users", "ca.crt", "page.html"] {
            fs::remove_file(path(&format!("sites/{file}")))?;
        }
        let join = printed.lines().find_map(|line| line.strip_prefix("  cygnet ")).context("no command")?;
        run("lb2", &format!("{join} --config lb2/node.toml --name second"), 0)?;
        let _lb2 = Process::start("lb2", cygnet("lb2", "run --config lb2/node.toml")?)?;
        status_has("lb2", &["OK", "quorum=2/2", "standby=second"])?;

        fs::write(path("sites/users"), "anna\n")?;
        ensure!(run("lb1", "config apply sites --yes", 6)?.contains("shared:users"));
        let hash = write_users(&["anna"])?;
        let printed = run("lb1", "config apply sites --yes --wait", 0)?;
        ensure!(printed.contains("~ file users") && !printed.contains(&hash), "{printed}");
        fs::remove_file(path("sites/users"))?;
        let in_clear = command::run("grep", &["-rlF", &hash, "/var/lib/cygnet"])?;
        ensure!(in_clear.lines().all(|file| file.contains("/shared-files/")), "{in_clear}");

        fs::write(path("shown.toml"), run("lb2", "config show", 0)? + "# edited\n")?;
        ensure!(run("lb2", "config rollback --yes", 6)?.contains("bert"));
        ensure!(run("lb2", "config rollback --yes --force", 0)?.contains("~ file users"));
        gets(&vip, "bert", "welcome 200")?;
        run("lb2", "config apply shown.toml --yes --wait --force", 0)?;
        ensure!(run("lb2", "config history", 0)?.contains("ca.crt, page.html"));

        lb1.stop(LIMIT)?;
        gets(&vip, "anna", "welcome 200")?;
        ensure!(request(&vip, "bert", true)?.ends_with("401"));
        ensure!(!request(&vip, "anna", false)?.contains("welcome"));
        Ok(())
    })
}

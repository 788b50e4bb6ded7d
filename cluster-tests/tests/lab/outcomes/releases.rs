//! Good and bad releases and configurations on one node, and clients that fail by their own fault.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::process::Process;
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, wait};

/// An alarm outlasts its failures by a minute.
const LIMIT: Duration = Duration::from_secs(100);
/// Longer than any outage takes to show.
const CALM_FOR: Duration = Duration::from_secs(18);
/// The ports of the static site, and of the one that a server serves from the same directory.
const SITES: [u16; 2] = [8001, 8002];

fn status_of(port: u16, path: &str, options: &[&str]) -> Result<String> {
    let url = format!("http://127.0.0.1:{port}{path}");
    let fixed = ["-s", "-m", "20", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url];
    Ok(String::from_utf8(command::output("curl", &[&fixed[..], options].concat())?.stdout)?)
}

fn service(name: &str, port: u16, lines: &str) -> String {
    format!(
        "[[service]]\nname = '{name}'\nlisten = ['127.0.0.1:{port}']\nhttp.balance = 'request'\n{lines}\n"
    )
}

fn file(name: &str) -> String {
    format!("{FILES}/site/{name}")
}

/// Starts the server, and returns it with the configuration of [`SITES`].
fn sites() -> Result<(Process, String)> {
    fs::create_dir(file(""))?;
    fs::write(file("index.html"), "home")?;
    fs::write(file("app.1.js"), [b'x'; 5000])?;
    let mut python = Command::new("python3");
    python.args(["-m", "http.server", "9000", "-b", "127.0.0.1", "-d", &file("")]);
    let server = Process::start("server", python)?;
    wait::until(LIMIT, "the server", || Ok((status_of(9000, "/", &[])? == "200").then_some(())))?;
    let files = service("static", SITES[0], &format!("rule = [{{ files = '{}' }}]", file("")));
    Ok((server, files + &service("proxied", SITES[1], "servers = ['127.0.0.1:9000']")))
}

fn summary(solo: &Solo) -> Result<String> {
    Ok(String::from_utf8(solo.command()?.arg("status").output()?.stdout)?)
}

/// Requests a path of both sites until the status has all of `texts`.
fn request_until(solo: &Solo, path: &str, texts: &[&str]) -> Result<()> {
    let mut last = String::new();
    let found = wait::until(LIMIT, &format!("{texts:?}"), || {
        SITES.iter().try_for_each(|port| status_of(*port, path, &[]).map(drop))?;
        last = summary(solo)?;
        Ok(texts.iter().all(|text| last.contains(text)).then_some(()))
    });
    found.map_err(|error| error.context(last))
}

#[test]
fn a_broken_release_is_reported_until_its_repair_even_if_the_clients_stay_away() -> Result<()> {
    enter::lab(|| {
        let (_server, text) = sites()?;
        let solo = Solo::start_bound_by_modes(&text)?;
        let recovers = || wait::until(LIMIT, "OK", || Ok(summary(&solo)?.starts_with("OK").then_some(())));
        request_until(&solo, "/", &["OK"])?;

        fs::rename(file(""), format!("{FILES}/away"))?;
        request_until(&solo, "/app.1.js", &["DOWN", "service proxied: the test fails: GET /: status 404"])?;
        fs::rename(format!("{FILES}/away"), file(""))?;
        recovers()?;

        fs::set_permissions(file("index.html"), PermissionsExt::from_mode(0o0))?;
        request_until(&solo, "/", &["DOWN", "static"])?;
        fs::set_permissions(file("index.html"), PermissionsExt::from_mode(0o644))?;
        recovers()
    })
}

#[test]
fn scanners_wrong_passwords_renamed_assets_and_a_server_on_demand_raise_nothing() -> Result<()> {
    enter::lab(|| {
        let (_server, mut text) = sites()?;
        let users = format!("{FILES}/users");
        fs::write(&users, format!("u:{}", command::run("openssl", &["passwd", "-apr1", "right"])?))?;
        text +=
            &service("guarded", 8003, &format!("servers = ['127.0.0.1:9000']\nhttp.basic_auth = '{users}'"));
        text += &service(
            "certbot",
            8004,
            "server = [{ name = 's', address = '127.0.0.1:9001', on_demand = true }]",
        );
        text += &service("quiet", 8005, "servers = ['127.0.0.1:9000']");
        let solo = Solo::start(&text)?;
        request_until(&solo, "/app.1.js", &["OK"])?;
        ensure!(status_of(8003, "/", &["-u", "u:right"])? == "200" && status_of(8005, "/", &[])? == "200");

        fs::rename(file("app.1.js"), file("app.2.js"))?;
        let mut round = 0;
        wait::holds_for(CALM_FOR, "the verdict to be OK", || {
            round += 1;
            let source = format!("127.0.0.{}", round % 7 + 1);
            for (port, path) in
                SITES.into_iter().flat_map(|port| [(port, "/app.1.js"), (port, "/wp-login.php")])
            {
                ensure!(status_of(port, path, &["--interface", &source])? == "404");
            }
            ensure!(status_of(8003, "/", &["--interface", &source, "-u", "u:wrong"])?.starts_with('4'));
            ensure!(status_of(8004, "/", &["--interface", &source])?.starts_with('5'));
            let summary = summary(&solo)?;
            ensure!(summary.starts_with("OK"), "{summary}");
            Ok(true)
        })
    })
}

/// Applies a configuration with `--auto`, while clients use the proxied site.
fn apply_supervised(solo: &Solo, text: &str, period: &str) -> Result<Output> {
    let path = format!("{FILES}/new.toml");
    fs::write(&path, text)?;
    let mut apply = solo.command()?;
    apply.args(["config", "apply", &path, "--yes", "--auto", "--confirm-within", period]);
    let mut apply = apply.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    wait::until(LIMIT, "the decision", || {
        status_of(SITES[1], "/", &[])?;
        Ok(apply.try_wait()?)
    })?;
    Ok(apply.wait_with_output()?)
}

#[test]
fn auto_rolls_back_a_change_that_fails_the_clients_and_confirms_one_that_does_not() -> Result<()> {
    enter::lab(|| {
        let (_server, text) = sites()?;
        let solo = Solo::start(&text)?;
        request_until(&solo, "/", &["OK"])?;

        let typo = apply_supervised(&solo, &text.replace(":8002", ":8020"), "5m")?;
        let why = String::from_utf8_lossy(&typo.stderr);
        ensure!(!typo.status.success() && why.contains("would lose 127.0.0.1:8002"), "{typo:?}");

        let bad =
            apply_supervised(&solo, &format!("{text}rule = [{{ path = ['/'], rewrite = '/typo/' }}]"), "5m")?;
        let why = String::from_utf8_lossy(&bad.stderr);
        ensure!(!bad.status.success() && why.contains("rolled back") && why.contains("status 4"), "{bad:?}");
        request_until(&solo, "/", &["OK"])?;

        let idle = service("idle", 8003, "servers = ['127.0.0.1:9000']");
        let good = apply_supervised(&solo, &(text + &idle), "20s")?;
        let said = String::from_utf8_lossy(&good.stdout);
        let (_, unverified) = said.rsplit_once("confirmed").unwrap_or_default();
        ensure!(
            good.status.success() && unverified.contains("idle") && !unverified.contains("proxied"),
            "{good:?}"
        );
        Ok(())
    })
}

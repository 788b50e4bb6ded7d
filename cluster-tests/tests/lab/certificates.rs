//! A certificate with its key that is given to one node serves on both, is replaced without a connection being dropped, and is
//! never stored unencrypted. One that clients refuse is reported, and moves the address only to a node with a better one.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command;
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVERS, VIP, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait;

/// The port of the service with TLS, on every address of a node: both nodes serve it at any time.
const PORT: u16 = 8443;

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

/// A certificate for `name`, as `NAME.crt` and `NAME.key`.
fn make_certificate(name: &str) -> Result<[String; 2]> {
    let files = ["crt", "key"].map(|end| file(&format!("{name}.{end}")).display().to_string());
    let (subject, names) = (format!("/CN={name}"), format!("subjectAltName=DNS:{name}"));
    let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj";
    let mut arguments: Vec<&str> = options.split_whitespace().collect();
    arguments.extend([subject.as_str(), "-addext", &names, "-keyout", &files[1], "-out", &files[0]]);
    command::run("openssl", &arguments)?;
    Ok(files)
}

fn cluster(certificate: &str) -> String {
    let (name, server) = SERVERS[0];
    format!(
        "{}[[service]]\nname = \"tls\"\nlisten = [\"0.0.0.0:{PORT}\"]\n[service.tls]\ncertificate = \
         \"{certificate}\"\n[[service.server]]\nname = \"{name}\"\naddress = \"{server}\"\n",
        ClusterSettings::default().text(),
    )
}

fn client(node: &str) -> Command {
    let mut command = in_node(CLIENT, "timeout");
    command.args(["60", "openssl", "s_client", "-connect", &format!("{}:{PORT}", front_address(node))]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// Waits until a new client of each node is shown the certificate for `name`.
fn both_show(name: &str) -> Result<()> {
    for node in BALANCERS {
        wait::until(LIMIT, &format!("{node} to show {name}"), || {
            let output = client(node).stdin(Stdio::null()).output()?;
            let said = String::from_utf8_lossy(&output.stdout).replace(' ', "");
            Ok(said.contains(&format!("subject=CN={name}\n")).then_some(()))
        })?;
    }
    Ok(())
}

/// A connection that stays.
struct Kept {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Kept {
    fn open(node: &str) -> Result<Self> {
        let mut child = client(node).arg("-quiet").spawn()?;
        let lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
        Ok(Self { child, lines })
    }

    /// A line there and back.
    fn ask(&mut self) -> Result<()> {
        self.child.stdin.as_mut().context("a pipe")?.write_all(b"GET\n")?;
        let answer = self.lines.next().context("the connection was dropped")??;
        ensure!(answer.starts_with(SERVERS[0].0), "{answer}");
        Ok(())
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        // The child also exits when its standard input is closed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_certificate_given_to_one_node_serves_on_both_and_is_replaced_under_running_connections() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let (one, two) = (all.node("lb1")?, all.node("lb2")?);
        let [certificate, key] = make_certificate("old.test")?;
        let refused = two.try_apply(&cluster("cluster:shop"))?;
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && said.contains("cygnet certificate add"), "{said}");
        one.json(&["certificate", "add", "shop", "--certificate", &certificate, "--key", &key])?;
        // Use the certificate at once, and through the other node.
        let applied = two.try_apply(&cluster("cluster:shop"))?;
        ensure!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
        both_show("old.test")?;
        let mut kept = [Kept::open("lb1")?, Kept::open("lb2")?];
        kept.iter_mut().try_for_each(Kept::ask)?;

        let [renewed, new_key] = make_certificate("new.test")?;
        let wrong =
            two.command(&["certificate", "replace", "shop", "--certificate", &renewed, "--key", &key])?;
        let said = String::from_utf8_lossy(&wrong.stderr).into_owned();
        ensure!(!wrong.status.success() && said.contains("does not belong to the certificate"), "{said}");
        two.json(&["certificate", "replace", "shop", "--certificate", &renewed, "--key", &new_key])?;
        both_show("new.test")?;
        kept.iter_mut().try_for_each(Kept::ask)?;

        // A new program checks the configuration before it has the log, and with it the certificate.
        one.json(&["upgrade", "--dry-run"])?;
        let used = one.command(&["certificate", "remove", "shop", "--yes"])?;
        let said = String::from_utf8_lossy(&used.stderr).into_owned();
        ensure!(!used.status.success() && said.contains("in use by service tls"), "{said}");
        let secret = std::fs::read_to_string(&new_key)?;
        let secret = secret.lines().nth(1).context("a key")?;
        for node in &all.nodes {
            let told = [one.json(&["certificate", "list"])?, node.json(&["events", "--cluster"])?];
            let log = std::fs::read(file(&format!("state-{}", node.name)).join("raft.redb"))?;
            let open = log.windows(secret.len()).any(|part| part == secret.as_bytes());
            ensure!(!open && !node.process.log().contains(secret), "{} has it in the open", node.name);
            ensure!(told.iter().all(|told| !told.to_string().contains(secret)), "{told:?}");
        }
        Ok(())
    })
}

#[test]
fn a_certificate_for_another_name_is_down_and_the_address_moves_only_to_a_better_node() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let install = |name: &str| -> Result<()> {
            let [certificate, key] = make_certificate(name)?.map(std::fs::read_to_string);
            std::fs::write(file("new"), certificate? + key?.as_str())?;
            Ok(std::fs::rename(file("new"), file("site.pem"))?)
        };
        let both_say = |all: &CygnetPair, verdict: &str, words: &str| {
            all.nodes.iter().try_for_each(|node| {
                wait::until(LIMIT, &format!("{} to say {verdict}: {words}", node.name), || {
                    let Ok(status) = node.get("/v1/status") else { return Ok(None) };
                    let is_said =
                        status["verdict"] == verdict && status["reasons"].to_string().contains(words);
                    Ok(is_said.then_some(()))
                })
            })
        };
        install("shop.test")?;
        let text = format!(
            "{}[[site]]\nnames = ['www.test']\nlisten = ['{VIP}:{PORT}']\nrule = [{{ respond = 200 }}]\n\
             tls.certificate = '{}'\n",
            ClusterSettings::default().text(),
            file("site.pem").display()
        );
        let (one, reason) = (all.node("lb1")?, "not valid for www.test, only for shop.test");
        std::fs::write(file("site.toml"), &text)?;
        let checked = one.command(&["config", "check", &file("site.toml").display().to_string()])?;
        for output in [checked, one.try_apply(&text)?] {
            let said = String::from_utf8_lossy(&output.stdout);
            ensure!(output.status.success() && said.contains(reason), "{said}");
        }
        both_say(&all, "DOWN", reason)?;
        let stays = || Ok(all.pair.lab.holders(VIP)? == ["lb1"]);
        wait::holds_for(Duration::from_secs(6), "the address stays", stays)?;

        install("www.test")?;
        both_say(&all, "OK", "")?;
        install("shop.test")?;
        both_say(&all, "DEGRADED", "stays in use")?;
        // An upgrade keeps the former certificate, and a restart takes the file as it is.
        all.node("lb2")?.json(&["upgrade"])?;
        all.node_mut("lb1")?.stop()?;
        all.restart("lb1")?;
        both_say(&all, "DEGRADED", "lb1 cannot serve www.test: clients refuse")?;
        all.node("lb2")?.json(&["node", "drain", "--force", "--yes"])?;
        all.holder_is("lb1")?;
        all.node("lb2")?.json(&["node", "ready"])?;
        all.holder_is("lb2")
    })
}

//! The programs that people really use: a download with curl, a conversation through openssl's s_client, and iperf3.

use std::io::Write;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, SECURE, VIP};
use cygnet_lab::peers::cygnet::{LIMIT, secure};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait;
use serde_json::Value;

use super::{nothing_is_left, pair_on, switch};

/// The files of a directory, by openssl's own server.
const FILES: &str = "10.1.0.11:8000";
/// iperf3's own server.
const IPERF: &str = "10.1.0.12:5201";
/// The download takes four seconds, and the moves fall into it.
const SIZE: usize = 8 << 20;
const RATE: &str = "2M";
/// The number of moves. One line is sent through s_client after each.
const MOVES: usize = 4;

fn service(name: &str, port: u16, server: &str) -> String {
    format!(
        "[[service]]\nname = \"{name}\"\nlisten = [\"{VIP}:{port}\"]\n\
         [[service.server]]\nname = \"s\"\naddress = \"{server}\"\n"
    )
}

/// Starts a server, and waits until it prints `word`.
fn listening(name: &str, command: &mut Command, word: &str) -> Result<Process> {
    let process = Process::start(name, std::mem::replace(command, Command::new("true")))?;
    wait::until(LIMIT, &format!("{name} to listen"), || Ok(process.log().contains(word).then_some(())))?;
    Ok(process)
}

/// A program of the client, whose output goes to a file.
fn client(words: &[&str]) -> Command {
    let mut command = in_node(CLIENT, "timeout");
    command.arg("60").args(words);
    command
}

/// An echo session over TLS.
struct Talk {
    process: Child,
    mouth: ChildStdin,
    heard: std::path::PathBuf,
}

impl Talk {
    fn begin(directory: &std::path::Path) -> Result<Self> {
        let heard = directory.join("heard");
        let mut command = in_node(CLIENT, "openssl");
        command.args(["s_client", "-quiet", "-connect", &SECURE.to_string()]);
        command.stdin(Stdio::piped()).stdout(std::fs::File::create(&heard)?).stderr(Stdio::null());
        let mut process = command.spawn()?;
        let mouth = process.stdin.take().context("no input")?;
        let mut talk = Self { process, mouth, heard };
        talk.say("SESSION s_client", "backend")?;
        Ok(talk)
    }

    fn say(&mut self, line: &str, answer: &str) -> Result<()> {
        writeln!(self.mouth, "{line}")?;
        wait::until(LIMIT, &format!("s_client to hear {answer}"), || {
            Ok(std::fs::read_to_string(&self.heard)?.contains(answer).then_some(()))
        })
    }

    /// With `-quiet`, s_client waits for the server to close, even at the end of its input.
    fn end(mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

#[test]
fn curl_openssl_and_iperf3_survive_four_moves() -> Result<()> {
    enter::once(|| {
        let pair = Pair::build()?;
        let directory = tempfile::tempdir()?;
        let body: Vec<u8> = (0..SIZE).map(|at| (at * 31 + at / 251) as u8).collect();
        std::fs::write(directory.path().join("big"), &body)?;
        let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=files -keyout key -out certificate";
        let made = Command::new("openssl").args(make.split(' ')).current_dir(&directory).output()?;
        ensure!(made.status.success(), "{made:?}");
        let mut files = in_node("backend1", "openssl");
        files.args(["s_server", "-WWW", "-accept", FILES, "-key", "key", "-cert", "certificate"]);
        let _files = listening("files", files.current_dir(&directory), "ACCEPT")?;
        let mut iperf = in_node("backend2", "iperf3");
        let _iperf = listening("iperf3", iperf.args(["-s", "--forceflush"]), "listening")?;
        let more = format!("{}{}{}", secure()?, service("files", 8000, FILES), service("iperf", 5201, IPERF));
        let all = pair_on(pair, more)?;

        let (got, measured) = (directory.path().join("got"), directory.path().join("iperf.json"));
        let url = format!("https://{VIP}:8000/big");
        let fetch = ["curl", "-sSk", "--fail", "--limit-rate", RATE, "-o"];
        let mut curl = client(&[&fetch[..], &[&got.display().to_string(), &url]].concat()).spawn()?;
        let vip = VIP.to_string();
        let mut iperf =
            client(&["iperf3", "-J", "-c", &vip, "-t", "4", "-b", "100M", "--connect-timeout", "5000"])
                .stdout(std::fs::File::create(&measured)?)
                .spawn()?;
        let mut talk = Talk::begin(directory.path())?;
        for run in 0..MOVES {
            all.redundant()?;
            switch(&all, BALANCERS[run % 2], BALANCERS[(run + 1) % 2])?;
            talk.say(&format!("after move {run}"), &format!("after move {run}"))?;
        }
        ensure!(curl.wait()?.success(), "curl has failed");
        ensure!(std::fs::read(&got)? == body, "the download is not what was sent");
        ensure!(iperf.wait()?.success(), "{}", std::fs::read_to_string(&measured)?);
        let report: Value = serde_json::from_str(&std::fs::read_to_string(&measured)?)?;
        let quiet = report["intervals"]
            .as_array()
            .context("no intervals")?
            .iter()
            .any(|second| second["sum"]["bytes"] == 0);
        ensure!(!quiet, "a second without a byte: {report}");
        talk.end()?;
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

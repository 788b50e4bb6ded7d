//! Hooks run for each move on the node that has got the address, and on the other one when that node dies meanwhile. And an
//! address that follows a program on the balancers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::health::Health;
use cygnet_lab::pair::{BALANCERS, WITNESS};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};

/// A server for the URL; no witness runs in this node.
const CHAT: &str = "10.1.0.3:8080";
/// A program on both balancers.
const OWN: &str = "127.0.0.1:9000";

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

/// A command that writes down when and where it begins, waits for a file, and does the same at its end; and a URL.
fn hooks() -> String {
    let (log, go) = (file("hook.log"), file("go"));
    let script = format!(
        "own=$(ip -o -4 address show dev eth1 | grep -o '10\\.1\\.0\\.[0-9]*' | head -n 1)\n\
         sockets=$(ls -l /proc/self/fd | grep -c socket)\n\
         echo \"begin $CYGNET_EVENT_NODE $CYGNET_EVENT_ADDRESSES on $own with $sockets sockets\" >> {log}\n\
         until [ -e {go} ]; do sleep 0.05; done\n\
         echo \"end $CYGNET_EVENT_NODE on $own\" >> {log}",
        log = log.display(),
        go = go.display(),
    );
    format!(
        "[[hook]]\nname = \"move\"\nevents = [\"active\"]\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n\
         [[hook]]\nname = \"chat\"\nevents = [\"active\"]\nurl = \"http://{CHAT}/hook\"\n"
    )
}

/// Waits until the command has written these lines, and no others.
fn written(lines: &[&str]) -> Result<()> {
    let read = || std::fs::read_to_string(file("hook.log")).unwrap_or_default();
    let wanted: String = lines.iter().map(|line| format!("{line}\n")).collect();
    until(LIMIT, "the lines of the hook", || Ok((read() == wanted).then_some(()))).with_context(read)
}

fn move_from(all: &CygnetPair, node: &str) -> Result<()> {
    let moved = all.node(node)?.command(&["switchover", "--yes"])?;
    ensure!(moved.status.success(), "{}", String::from_utf8_lossy(&moved.stderr));
    Ok(())
}

#[test]
fn a_hook_that_dies_with_its_node_runs_on_the_other_one() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let chat = Health::start(WITNESS, CHAT.parse()?)?;
        std::fs::write(file("go"), "")?;
        let settings = ClusterSettings { more: hooks(), ..ClusterSettings::default() };
        all.node("lb1")?.apply(&settings.text())?;
        let refused = all.node("lb1")?.try_apply(&settings.text().replace("/bin/sh", "/bin/no-shell"))?;
        let told = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && told.contains("/bin/no-shell: No such file"), "{told}");

        // The node has dozens of sockets, and the hook must inherit none.
        let first = "begin lb2 192.0.2.100 on 10.1.0.2 with 0 sockets";
        chat.set_status(500)?;
        move_from(&all, "lb1")?;
        written(&[first, "end lb2 on 10.1.0.2"])?;
        until(LIMIT, "the failure of the URL", || {
            let told = all.node("lb2")?.get("/v1/hooks")?["hooks"][1]["failed"].to_string();
            Ok(told.contains("10.1.0.3 responds with 500").then_some(()))
        })?;
        chat.set_status(200)?;
        until(LIMIT, "the URL to be told on both nodes", || {
            let waiting = |node: &str| -> Result<bool> {
                let hook = &all.node(node)?.get("/v1/hooks")?["hooks"][1];
                Ok(hook["waiting"] == 0 && hook["last"]["kind"] == "hook-ran")
            };
            Ok((waiting("lb1")? && waiting("lb2")?).then_some(()))
        })?;

        std::fs::remove_file(file("go"))?;
        move_from(&all, "lb2")?;
        let second = "begin lb1 192.0.2.100 on 10.1.0.1 with 0 sockets";
        written(&[first, "end lb2 on 10.1.0.2", second])?;
        // The hook may begin before its event is in the log. The other node can take over only an event that it has.
        until(LIMIT, "the event to reach lb2", || {
            let waiting = all.node("lb2")?.get("/v1/hooks")?["hooks"][0]["waiting"].as_u64();
            Ok((waiting > Some(0)).then_some(()))
        })?;
        all.node_mut("lb1")?.kill()?;
        let again = "begin lb1 192.0.2.100 on 10.1.0.2 with 0 sockets";
        written(&[first, "end lb2 on 10.1.0.2", second, again])?;
        std::fs::write(file("go"), "")?;
        // The command on lb1 was killed with its node. The survivor's own run comes last.
        let rest = ["end lb1 on 10.1.0.2", first, "end lb2 on 10.1.0.2"];
        written(&[&[first, "end lb2 on 10.1.0.2", second, again][..], &rest].concat())
    })
}

#[test]
fn an_address_follows_its_local_check_and_stays_if_that_fails_everywhere() -> Result<()> {
    enter::lab(|| {
        let check = format!("[vip.check]\ntype = \"http\"\naddress = \"{OWN}\"\ninterval = \"200ms\"\n");
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let own = BALANCERS.map(|node| Health::start(node, OWN.parse().expect("an address")));
        let [first, second] = own;
        let (first, second) = (first?, second?);
        all.node("lb1")?.apply(&ClusterSettings { more: check, ..ClusterSettings::default() }.text())?;
        first.set_status(503)?;
        all.holder_is("lb2")?;
        let status = all.node("lb2")?.get("/v1/status")?["reasons"].to_string();
        ensure!(status.contains("lb1 cannot serve vip www: 127.0.0.1:9000 fails"), "{status}");
        let refused = all.node("lb2")?.command(&["switchover", "--yes"])?;
        ensure!(!refused.status.success(), "it would go to a node without the program");
        second.set_status(503)?;
        until(LIMIT, "the other program to be found dead", || {
            let reasons = all.node("lb2")?.get("/v1/status")?["reasons"].to_string();
            Ok(reasons.contains("lb2 should not hold vip www").then_some(()))
        })?;
        // A holder that is worse than the other node gives way after 3 s.
        holds_for(Duration::from_secs(5), "lb2 holds the address", || {
            Ok(all.pair.lab.holders(cygnet_lab::pair::VIP)? == ["lb2"])
        })
    })
}

/// A hook that runs a shell script. `$own` is the number of the node on which it runs.
fn shell_hook(name: &str, keys: &str, script: &str) -> String {
    let script = format!(
        "own=$(ip -o -4 address show dev eth1 | sed -n 's/.* 10\\.1\\.0\\.\\([12]\\)\\/.*/\\1/p')\n{script}"
    );
    format!("[[hook]]\nname = {name:?}\n{keys}\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n")
}

#[test]
fn the_holder_runs_the_address_hook_again_after_a_second_holder_whose_run_ends_late() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (log, go) = (file("hook.log"), file("go"));
        let script = format!(
            "until [ $own = 1 -o -e {go} ]; do sleep 0.05; done; echo $CYGNET_EVENT_NODE >> {log}",
            log = log.display(),
            go = go.display(),
        );
        let more = shell_hook("address", "events = [\"active\"]\nlatest_only = true", &script);
        all.node("lb1")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        let cloud = || std::fs::read_to_string(&log).unwrap_or_default();
        until(LIMIT, "the first run", || Ok(cloud().ends_with("lb1\n").then_some(())))?;
        until(LIMIT, "the standby to refuse a test", || {
            let done = all.node("lb2")?.command(&["hook", "test", "address"])?;
            Ok(String::from_utf8_lossy(&done.stderr).contains("this node does not hold").then_some(()))
        })?;
        all.node("lb1")?.json(&["hook", "test", "address"])?;
        for interface in ["eth0", "eth1"] {
            all.pair.lab.partition(interface, "lb1", "lb2")?;
        }
        until(LIMIT, "the run of the second holder", || {
            Ok(all.node("lb2")?.get("/v1/hooks")?["hooks"][0]["running_ms"].as_u64())
        })?;
        all.pair.lab.heal_partitions()?;
        all.holder_is("lb1")?;
        all.redundant()?;
        std::fs::write(&go, "")?;
        until(LIMIT, "the correction", || Ok(cloud().ends_with("lb2\nlb1\n").then_some(())))
            .with_context(cloud)
    })
}

#[test]
fn a_stopping_node_runs_its_own_hooks_and_their_children_survive() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let (log, shared, go) = (file("hook.log"), file("shared.log"), file("go"));
        let line = "echo $CYGNET_EVENT_KIND $CYGNET_EVENT_NODE on $own";
        let local = format!("[ $own = 2 ] || {line} >> {}", log.display());
        let late =
            format!("(until [ -e {} ]; do sleep 0.05; done; {line} >> {}) &", go.display(), shared.display());
        let more = shell_hook("local", "events = [\"standby\", \"down\"]\nlocal = true", &local)
            + &shell_hook("shared", "events = [\"down\"]", &late);
        all.node("lb1")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        let hooks = |all: &CygnetPair, node| all.node(node)?.get("/v1/hooks");
        until(LIMIT, "the hooks on lb2", || Ok(hooks(&all, "lb2")?["hooks"][1].is_object().then_some(())))?;
        all.node_mut("lb1")?.stop()?;
        ensure!(
            std::fs::read_to_string(&log)? == "standby lb1 on 1\ndown lb1 on 1\n",
            "{:?}",
            std::fs::read_to_string(&log)
        );
        std::fs::write(&go, "")?;
        let is_alone = || std::fs::read_to_string(&shared).unwrap_or_default() == "down lb1 on 1\n";
        until(LIMIT, "the child of the command", || Ok(is_alone().then_some(())))?;
        // Another node would take over at once, or after it has lost this one.
        holds_for(Duration::from_secs(6), "lb2 does not run it", || Ok(is_alone()))
    })
}

#[test]
fn a_node_that_starts_drained_runs_its_local_hook_with_down() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let script = format!("[ $own = 1 ] || echo $CYGNET_EVENT_KIND >> {}", file("hook.log").display());
        let more = shell_hook("local", "events = [\"active\", \"standby\", \"down\"]\nlocal = true", &script);
        all.node("lb2")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        all.node("lb2")?.json(&["node", "drain", "--yes"])?;
        written(&["down"])?;
        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        written(&["down", "down"])
    })
}

#[test]
fn a_crashed_holder_that_is_drained_and_upgraded_as_it_starts_runs_its_local_hook() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.holder_is("lb1")?;
        let script = format!("[ $own = 1 ] || echo $CYGNET_EVENT_KIND >> {}", file("hook.log").display());
        let more = shell_hook("local", "events = [\"active\", \"down\"]\nlocal = true", &script);
        all.node("lb2")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        move_from(&all, "lb1")?;
        written(&["active"])?;
        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        until(LIMIT, "the API", || Ok(cygnet::get("lb2", "/v1/hooks").ok()))?;
        all.node("lb2")?.json(&["node", "drain", "--yes"])?;
        all.node("lb2")?.json(&["upgrade"])?;
        written(&["active", "down"])
    })
}

#[test]
fn a_node_has_its_configuration_at_its_first_response_and_a_stop_then_runs_its_local_hook() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let script = format!("[ $own = 1 ] || echo $CYGNET_EVENT_KIND >> {}", file("hook.log").display());
        let more = shell_hook("local", "events = [\"down\"]\nlocal = true", &script);
        all.node("lb2")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        for stops in 1..=6 {
            all.node_mut("lb2")?.stop()?;
            written(&vec!["down"; stops])?;
            all.restart("lb2")?;
            // The socket is bound early in the start, and the request waits in its backlog.
            let hooks = until(LIMIT, "the API", || Ok(cygnet::get("lb2", "/v1/hooks").ok()))?;
            ensure!(hooks["hooks"][0]["name"] == "local", "{hooks}");
        }
        Ok(())
    })
}

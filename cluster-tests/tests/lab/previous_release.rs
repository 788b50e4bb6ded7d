//! Clusters in which nodes run the real program of the previous release. `make mixed` builds that program.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::page_port::named;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVERS, SERVICE, VIP, WITNESS, back_address, front_address};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::probe::{self, Probe, unix_ms};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::{CygnetPair, STEADY, print_report};
use cygnet_lab::{enter, wait};
use serde_json::{Value, json};

const LB1: &str = BALANCERS[0];
const LB2: &str = BALANCERS[1];
/// The port at which each node serves the shared file.
const PAGE_PORT: u16 = 8088;
/// The exit status of a command that a node has refused.
const REFUSED: i32 = 6;

/// An encrypted cluster without preemption, in which lb1 holds the address at first.
struct Mixed {
    all: CygnetPair,
    previous: PathBuf,
    current: PathBuf,
    previous_release: u64,
}

fn configuration() -> ClusterSettings {
    ClusterSettings { preempt: false, sticky: Some("1h"), ..ClusterSettings::default() }
}

impl Mixed {
    /// Starts `members`, of which `older` run the previous release.
    fn start(members: &[&str], older: &[&str]) -> Result<Self> {
        let previous = cygnet::install(&cygnet::previous_program()?, "cygnet-previous")?;
        let current = cygnet::install(&cygnet::program()?, "cygnet")?;
        let mut settings = Vec::new();
        for name in members {
            let program = if older.contains(name) { &previous } else { &current };
            settings.push(NodeSettings {
                // Only an encrypted cluster has shared files, and the lab joins no witness to one.
                encrypted: !members.contains(&WITNESS),
                program: Some(program.clone()),
                ..NodeSettings::new(name, members)
            });
        }
        let all = CygnetPair::start_with(&settings, &configuration())?;
        let previous_release = wait::until(LIMIT, "the older node's release", || release_of(older[0], LB1))?;
        Ok(Self { all, previous, current, previous_release })
    }

    fn settings(&mut self, node: &str) -> Result<&mut NodeSettings> {
        self.all.settings.iter_mut().find(|settings| settings.name == node).context("no such node")
    }

    /// Repeats a command of the node's own program until it succeeds: a node refuses some while the last change is
    /// still in progress.
    fn insist(&mut self, node: &str, args: &[&str]) -> Result<()> {
        let program = self.settings(node)?.program()?;
        let mut last = String::new();
        let outcome = wait::until(LIMIT, &format!("`cygnet {}` on {node}", args.join(" ")), || {
            let output = cygnet::command_of(&program, node, args)?;
            last = text_of(&output);
            Ok(output.status.success().then_some(()))
        });
        outcome.context(last)
    }

    /// Moves the address with a command on `node`, which need not be the holder.
    fn switch_over(&mut self, node: &str, to: &str) -> Result<()> {
        self.insist(node, &["switchover", "--to", to, "--yes"])?;
        self.all.holder_is(to)
    }

    /// Waits until both balancers know that `node` runs the new release.
    fn is_upgraded(&self, node: &str) -> Result<()> {
        for asked in BALANCERS {
            wait::until(LIMIT, &format!("{asked} to know the new release of {node}"), || {
                Ok((release_of(node, asked)? == Some(self.previous_release + 1)).then_some(()))
            })?;
        }
        Ok(())
    }

    /// Upgrades a node in place, with the new command, as its package does.
    fn upgrade(&mut self, node: &str) -> Result<()> {
        self.all.node(node)?.json(&["upgrade", "--binary", &self.current.display().to_string()])?;
        self.settings(node)?.program = Some(self.current.clone());
        self.is_upgraded(node)
    }

    /// Starts a stopped node with the new program.
    fn start_upgraded(&mut self, node: &str) -> Result<()> {
        self.settings(node)?.program = Some(self.current.clone());
        self.all.restart(node)?;
        self.all.node(node)?.wait_status(LIMIT, "a quorum", |status| status.quorum.reached)?;
        self.is_upgraded(node)
    }

    /// Stores something of each kind that an upgrade must keep, and returns [`Self::data`].
    fn fill(&mut self) -> Result<Value> {
        self.insist(LB1, &["ban", "add", "198.51.100.7", "--for", "1d"])?;
        self.insist(LB1, &["server", "drain", "web", "backend2", "--yes"])?;
        probe::ask(CLIENT, SERVICE, None)?;
        apply_page(&self.previous, LB1, &new_folder("filled")?, "stored")?;
        wait::until(LIMIT, "both nodes to have the data", || {
            let data = self.data(LB1)?;
            Ok((data["clients"] == 1 && data == self.data(LB2)?).then_some(data))
        })
    }

    fn data(&self, node: &str) -> Result<Value> {
        let node = self.all.node(node)?;
        Ok(json!({
            "versions": node.get("/v1/config/history")?["versions"],
            "ban": node.get("/v1/bans")?["bans"][0]["network"],
            "drain": node.get("/v1/servers?service=web")?["servers"][1]["admin"],
            "clients": node.get("/v1/clients")?["total"],
            "page": page_of(&node.name)?,
        }))
    }

    /// Checks that the upgraded pair has the data from before, is healthy, and takes a change.
    fn is_whole(&self, before: &Value) -> Result<()> {
        for node in BALANCERS {
            let after = self.data(node)?;
            ensure!(after == *before, "{node} has {after} instead of {before}");
            self.all.node(node)?.wait_status(LIMIT, "the verdict OK", |status| status.verdict == "OK")?;
        }
        apply_page(&self.current, LB2, &new_folder("upgraded")?, "upgraded")
    }

    fn version(&self) -> Result<u64> {
        Ok(self.all.node(LB1)?.status()?.config.running)
    }
}

/// The number of the release that the log has for `node`, as `asked` knows it.
fn release_of(node: &str, asked: &str) -> Result<Option<u64>> {
    let shown = cygnet::get(asked, "/v1/cluster/members")?;
    Ok(named(&shown["members"], node)["feature_level"].as_u64())
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// An operator's fresh checkout.
fn new_folder(name: &str) -> Result<PathBuf> {
    let folder = Path::new(enter::FILES).join(name);
    fs::create_dir(&folder)?;
    Ok(folder)
}

fn apply(program: &Path, node: &str, folder: &Path, more: &str, options: &[&str]) -> Result<Output> {
    let file = folder.join("cluster.toml");
    fs::write(&file, ClusterSettings { more: more.to_owned(), ..configuration() }.text())?;
    let file = file.display().to_string();
    cygnet::command_of(program, node, &[&["config", "apply", &file, "--yes"], options].concat())
}

/// Applies a site whose only page is a shared file with `content`, and waits until both nodes serve that.
fn apply_page(program: &Path, node: &str, folder: &Path, content: &str) -> Result<()> {
    fs::write(folder.join("page.txt"), content)?;
    let site = format!(
        "[[site]]\nnames = ['page.test']\nlisten = ['0.0.0.0:{PAGE_PORT}']\ntls = false\n\
         rule = [{{ respond = 200, file = 'shared:page.txt' }}]\n"
    );
    let output = apply(program, node, folder, &site, &[])?;
    ensure!(output.status.success(), "{} on {node}: {}", program.display(), text_of(&output));
    for node in BALANCERS {
        wait::until(LIMIT, &format!("{node} to serve {content:?}"), || {
            Ok((page_of(node)? == content).then_some(()))
        })?;
    }
    Ok(())
}

fn page_of(node: &str) -> Result<String> {
    let mut curl = in_node(CLIENT, "curl");
    curl.args(["--silent", "--noproxy", "*", "--max-time", "5", "--header", "Host: page.test"]);
    curl.arg(format!("http://{}:{PAGE_PORT}/", front_address(node)));
    Ok(String::from_utf8(curl.output()?.stdout)?)
}

/// Starts new connections and `sessions` lasting ones. On a busy machine they may be slow, but none may fail.
fn start_traffic(sessions: usize) -> Result<Probe> {
    let settings =
        probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::crowded(SERVICE, sessions) };
    Probe::start_warm(CLIENT, &settings)
}

fn has_lost_nothing(what: &str, probe: Probe) -> Result<()> {
    probe.settled(unix_ms(), STEADY, LIMIT)?;
    let report = probe.finish()?;
    print_report(what, &report);
    ensure!(report.failures() == 0, "{} of {}: {:?}", report.failures(), report.requests, report.failed);
    ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
    Ok(())
}

fn upgrades_in_place([first, second]: [&str; 2]) -> Result<()> {
    enter::lab(|| {
        let mut pair = Mixed::start(&BALANCERS, &BALANCERS)?;
        let data = pair.fill()?;
        let on_lb1 = start_traffic(25)?;
        pair.upgrade(first)?;
        pair.switch_over(LB1, LB2)?;
        let on_lb2 = start_traffic(25)?;
        pair.switch_over(LB1, LB1)?;
        pair.upgrade(second)?;
        pair.all.holder_is(LB1)?;
        has_lost_nothing("sessions on lb1 through both upgrades", on_lb1)?;
        has_lost_nothing("sessions on lb2 through the second upgrade", on_lb2)?;
        pair.is_whole(&data)
    })
}

#[test]
#[ignore = "make mixed"]
fn upgrades_in_place_from_the_holder_on_with_switchovers_between_them_lose_nothing() -> Result<()> {
    upgrades_in_place([LB1, LB2])
}

#[test]
#[ignore = "make mixed"]
fn upgrades_in_place_from_the_standby_on_with_switchovers_between_them_lose_nothing() -> Result<()> {
    upgrades_in_place([LB2, LB1])
}

#[test]
#[ignore = "make mixed"]
fn upgrades_with_drains_and_restarts_lose_nothing() -> Result<()> {
    enter::lab(|| {
        let mut pair = Mixed::start(&BALANCERS, &BALANCERS)?;
        let data = pair.fill()?;
        let new_clients = start_traffic(0)?;
        for [node, other] in [[LB1, LB2], [LB2, LB1]] {
            let sessions = start_traffic(25)?;
            pair.insist(node, &["node", "drain", "--yes"])?;
            pair.all.holder_is(other)?;
            has_lost_nothing(&format!("the drain of {node}"), sessions)?;
            pair.insist(node, &["connections", "remaining"])?;
            pair.all.node_mut(node)?.stop()?;
            pair.start_upgraded(node)?;
            pair.insist(node, &["node", "ready"])?;
            pair.all.redundant()?;
        }
        has_lost_nothing("new clients through both restarts", new_clients)?;
        pair.is_whole(&data)
    })
}

#[test]
#[ignore = "make mixed"]
fn each_version_takes_over_when_the_other_is_killed() -> Result<()> {
    enter::lab(|| {
        let Mixed { mut all, .. } = Mixed::start(&BALANCERS, &[LB2])?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        for [holder, standby] in [[LB1, LB2], [LB2, LB1]] {
            all.node_mut(holder)?.kill()?;
            all.holder_is(standby)?;
            probe.settled(unix_ms(), STEADY, LIMIT)?;
            all.restart(holder)?;
            all.redundant()?;
        }
        print_report("kills beside the previous release", &probe.finish()?);
        Ok(())
    })
}

#[test]
#[ignore = "make mixed"]
fn the_commands_of_either_program_change_and_read_either_node() -> Result<()> {
    const READING: [&[&str]; 9] = [
        &["status"],
        &["service", "list"],
        &["server", "list"],
        &["connections", "list"],
        &["node", "list"],
        &["cluster", "members"],
        &["config", "history"],
        &["why"],
        &["top"],
    ];
    enter::lab(|| {
        let pair = Mixed::start(&BALANCERS, &[LB1])?;
        let probe = start_traffic(5)?;
        for (name, program) in [("previous", &pair.previous), ("current", &pair.current)] {
            for node in BALANCERS {
                let folder = new_folder(&format!("{name}-on-{node}"))?;
                apply_page(program, node, &folder, &format!("the {name} program on {node}"))?;
                apply_page(program, node, &folder, &format!("an edit by the {name} program on {node}"))?;
                for args in READING.into_iter().chain([&["config", "rollback", "--yes"][..]]) {
                    let output = cygnet::command_of(program, node, args)?;
                    ensure!(output.status.success(), "{name} {args:?} on {node}: {}", text_of(&output));
                }
            }
        }
        has_lost_nothing("changes beside the previous release", probe)
    })
}

/// The older node objects to an address that only the other one has, by the same path as to a key that it lacks.
#[test]
#[ignore = "make mixed"]
fn why_names_a_node_that_keeps_no_failures_as_missing() -> Result<()> {
    enter::lab(|| {
        let pair = Mixed::start(&BALANCERS, &[LB2])?;
        let output = cygnet::command_of(&pair.current, LB1, &["why", "192.0.2.10"])?;
        let text = text_of(&output);
        ensure!(output.status.success() && text.contains("failures are kept by lb1"), "{text}");
        ensure!(text.contains("missing: failures through lb2") && text.contains("upgrade it"), "{text}");
        Ok(())
    })
}

#[test]
#[ignore = "make mixed"]
fn a_change_that_the_older_node_rejects_is_refused_with_the_advice_to_upgrade() -> Result<()> {
    enter::lab(|| {
        let mut pair = Mixed::start(&BALANCERS, &[LB2])?;
        let folder = new_folder("checkout")?;
        let before = pair.version()?;
        let service = format!(
            "[[service]]\nname = 'more'\nlisten = ['{VIP}:81']\nsource = '{}'\nservers = ['{}']\n",
            back_address(LB1),
            SERVERS[0].1
        );
        for options in [&[][..], &["--force"]] {
            let refused = apply(&pair.current, LB1, &folder, &service, options)?;
            let text = text_of(&refused);
            ensure!(refused.status.code() == Some(REFUSED), "{}: {text}", refused.status);
            ensure!(text.contains("lb2 cannot run it") && text.contains("upgrade all nodes first"), "{text}");
        }

        pair.upgrade(LB2)?;
        let text = text_of(&apply(&pair.current, LB1, &folder, &service, &[])?);
        ensure!(text.contains("lb2 cannot run it") && !text.contains("upgrade all nodes"), "{text}");
        ensure!(pair.version()? == before);
        Ok(())
    })
}

#[test]
#[ignore = "make mixed"]
fn a_stopped_older_member_blocks_a_change_unless_it_is_forced() -> Result<()> {
    /// A line for the last server.
    const CHANGE: &str = "weight = 2\n";
    enter::lab(|| {
        let mut three = Mixed::start(&[LB1, LB2, WITNESS], &[LB2])?;
        let folder = new_folder("checkout")?;
        let before = three.version()?;
        three.all.node_mut(LB2)?.stop()?;
        three.all.node(LB1)?.wait_status(LIMIT, "a leader among the others", |status| {
            status.quorum.reached && status.quorum.leader.as_ref().is_some_and(|leader| leader != LB2)
        })?;

        let refused = apply(&three.current, LB1, &folder, CHANGE, &[])?;
        let text = text_of(&refused);
        ensure!(refused.status.code() == Some(REFUSED), "{}: {text}", refused.status);
        ensure!(text.contains(LB2) && text.contains("--force"), "{text}");
        ensure!(three.version()? == before);
        let forced = apply(&three.current, LB1, &folder, CHANGE, &["--force"])?;
        ensure!(forced.status.success(), "{}", text_of(&forced));

        // Once it has been upgraded, its absence blocks nothing.
        three.start_upgraded(LB2)?;
        three.all.redundant()?;
        three.all.node_mut(LB2)?.stop()?;
        three.all.node(LB1)?.apply(&configuration().text())
    })
}

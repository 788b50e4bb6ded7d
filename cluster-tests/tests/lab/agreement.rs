//! Configuration writes and reads of three clients are linearizable while nodes are killed, frozen and cut off, and their clocks
//! set: there is one order in which they could have happened one after the other, and it respects the order in which clients saw
//! them end.
//!
//! `CYGNET_RUNS` histories are recorded and checked; each takes some 8 s. The checker is that of the crate `todc-utils` (Wing
//! and Gong's algorithm with Lowe's cache). The outcome of a write without a response is taken from the nodes' histories,
//! which are polled constantly and must agree: guessing would take the checker too long.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::figures::{figure, runs};
use cygnet_lab::pair::{BACK, BALANCERS, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings, command_against, get};
use cygnet_lab::random::Random;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{clock, enter, wait};
use serde_json::Value;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

/// Clients that write and read at the same time.
const CLIENTS: u64 = 3;
/// Faults in one history.
const FAULTS: usize = 3;
/// More reads, and more writes, than these must be in a history for it to prove anything.
const ENOUGH: u64 = 10;
/// The interval for polling a node's history. At most 32 versions may be committed in between.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum clock error in either direction, in seconds.
const WRONG_MAX: u64 = 24 * 3600;
/// The exit code of a refused change, which is never committed later.
const REFUSED: i32 = 6;
const NODES: [&str; 3] = [BALANCERS[0], BALANCERS[1], WITNESS];

/// A client's operation, with its result.
#[derive(Clone, Copy, Debug)]
enum Operation {
    /// A read that returned this text as this version.
    Look { version: u64, text: u64 },
    /// A write of a text, which became `version`; `None` if the client got no response.
    Put { text: u64, version: Option<u64> },
}

/// The configuration: version and text, as far as they are known.
struct Register;

impl Specification for Register {
    type State = Option<(u64, u64)>;
    type Operation = Operation;

    fn init() -> Self::State {
        None
    }

    fn apply(operation: &Operation, state: &Self::State) -> (bool, Self::State) {
        let current = state.map(|(version, _)| version);
        match *operation {
            Operation::Look { version, text } => {
                (state.is_none_or(|known| known == (version, text)), Some((version, text)))
            }
            Operation::Put { text, version: Some(version) } => {
                (current.is_none_or(|current| current + 1 == version), Some((version, text)))
            }
            // No node's configuration history has the write, so it was not committed.
            Operation::Put { version: None, .. } => (true, *state),
        }
    }
}

/// An operation with its start and end on a shared logical clock. An operation without a response may still be in progress.
#[derive(Clone, Copy, Debug)]
struct Recorded {
    began: u64,
    ended: Option<u64>,
    operation: Operation,
}

/// Whether some sequential order explains all operations.
fn is_linearizable(recorded: &[Recorded]) -> bool {
    let mut moments = Vec::new();
    // The checker treats each operation as its own process; the logical clock shows which ones overlap.
    for (process, Recorded { began, ended, operation }) in recorded.iter().enumerate() {
        moments.push((*began, (process, Action::Call(*operation))));
        moments.push((ended.unwrap_or(u64::MAX), (process, Action::Response(*operation))));
    }
    moments.sort_by_key(|(when, _)| *when);
    WGLChecker::<Register>::is_linearizable(History::from_actions(
        moments.into_iter().map(|(_, action)| action).collect(),
    ))
}

/// The text of each version, as the nodes have it.
#[derive(Default)]
struct Versions(Mutex<BTreeMap<u64, u64>>);

impl Versions {
    /// Polls a node's history, which keeps 32 versions. All nodes must agree.
    fn watch(&self, node: &str, done: &AtomicBool) -> Result<()> {
        loop {
            let last = done.load(Ordering::Relaxed);
            // A node that is dead or frozen shows nothing; the others do.
            if let Ok(history) = get(node, "/v1/config/history") {
                self.add(node, &history)?;
            }
            if last {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn add(&self, node: &str, history: &Value) -> Result<()> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for entry in history["versions"].as_array().context("no list of versions")? {
            let version = entry["version"].as_u64().context("no version")?;
            // The initial version has a comment that is not a number.
            let text = entry["comment"].as_str().and_then(|comment| comment.parse().ok()).unwrap_or(0);
            let before = *known.entry(version).or_insert(text);
            ensure!(before == text, "version {version} is text {before}, and on {node} it is {text}");
        }
        Ok(())
    }

    /// Determines the outcome of the writes that got no response.
    fn settle(self, recorded: &mut [Recorded]) -> Result<()> {
        let mut known = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        for Recorded { operation, .. } in &*recorded {
            if let Operation::Put { text, version: Some(version) } = *operation {
                let shown = *known.entry(version).or_insert(text);
                ensure!(shown == text, "version {version} was given for text {text}, and is text {shown}");
            }
        }
        let (first, last) = (known.first_key_value(), known.last_key_value());
        let (Some((first, _)), Some((last, _))) = (first, last) else { bail!("no history was seen") };
        ensure!(
            last - first + 1 == known.len() as u64,
            "versions came and went between two looks: {known:?}"
        );
        let by_text: BTreeMap<u64, u64> = known.into_iter().map(|(version, text)| (text, version)).collect();
        for Recorded { operation, .. } in recorded {
            if let Operation::Put { text, version: version @ None } = operation {
                *version = by_text.get(text).copied();
            }
        }
        Ok(())
    }
}

/// The state that the clients share.
struct Clients<'a> {
    done: AtomicBool,
    moments: AtomicU64,
    texts: &'a AtomicU64,
    /// The numbers of reads and of writes that got a response.
    looks: AtomicU64,
    puts: AtomicU64,
}

impl Clients<'_> {
    fn now(&self) -> u64 {
        self.moments.fetch_add(1, Ordering::SeqCst)
    }

    /// Writes and reads, anywhere, until all is over.
    fn work(&self, client: u64, mut random: Random) -> Result<Vec<Recorded>> {
        let mut recorded = Vec::new();
        let mut seen = 0;
        while !self.done.load(Ordering::Relaxed) {
            let node = random.one_of(&NODES);
            let began = self.now();
            let operation = match random.below(5) {
                0 | 1 => self.put(client, node, None)?,
                2 => self.put(client, node, Some(seen))?,
                _ => look(node)?,
            };
            let ended = self.now();
            let Some(operation) = operation else { continue };
            let told = !matches!(operation, Operation::Put { version: None, .. });
            let (count, version) = match operation {
                Operation::Look { version, .. } => (&self.looks, Some(version)),
                Operation::Put { version, .. } => (&self.puts, version),
            };
            if let Some(version) = version {
                count.fetch_add(1, Ordering::Relaxed);
                seen = version;
            }
            recorded.push(Recorded { began, ended: told.then_some(ended), operation });
        }
        Ok(recorded)
    }

    fn put(&self, client: u64, node: &str, on: Option<u64>) -> Result<Option<Operation>> {
        let text = self.texts.fetch_add(1, Ordering::Relaxed);
        let file = Path::new(enter::FILES).join(format!("client{client}.toml"));
        std::fs::write(&file, format!("# text {text}\n{}", ClusterSettings::default().text()))?;
        let (file, condition) = (file.display().to_string(), on.map(|on| on.to_string()));
        let comment = text.to_string();
        let mut args = vec!["config", "apply", &file, "--yes", "--comment", &comment, "-o", "json"];
        args.extend(condition.iter().flat_map(|on| ["--if-version", on]));
        let output = command_against(node, &args)?;
        if output.status.success() {
            let said: Value = serde_json::from_slice(&output.stdout)?;
            let version = said["version"].as_u64().with_context(|| said.to_string())?;
            return Ok(Some(Operation::Put { text, version: Some(version) }));
        }
        let refused = output.status.code() == Some(REFUSED);
        Ok((!refused).then_some(Operation::Put { text, version: None }))
    }
}

/// Reads with the confirmation of a quorum; `None` without a quorum.
fn look(node: &str) -> Result<Option<Operation>> {
    let output = command_against(node, &["config", "show", "--agreed", "-o", "json"])?;
    if !output.status.success() {
        return Ok(None);
    }
    let shown: Value = serde_json::from_slice(&output.stdout)?;
    let version = shown["version"].as_u64().with_context(|| shown.to_string())?;
    let number = shown["text"].as_str().and_then(|text| text.strip_prefix("# text ")?.lines().next());
    // The first version of all has no number.
    let text = number.map_or(Ok(0), str::parse)?;
    Ok(Some(Operation::Look { version, text }))
}

/// Injects a fault for a while, and then repairs it.
fn fault(all: &mut CygnetPair, random: &mut Random) -> Result<&'static str> {
    let node = random.one_of(&NODES);
    let lasting = Duration::from_millis(500 + random.below(2_000));
    match random.below(6) {
        0 => {
            all.node_mut(node)?.kill()?;
            thread::sleep(lasting);
            all.restart(node).map(|()| "one killed")
        }
        1 => {
            NODES.iter().try_for_each(|node| all.node_mut(node)?.kill())?;
            NODES.iter().try_for_each(|node| all.restart(node)).map(|()| "all killed")
        }
        2 => {
            all.signal(node, Signal::Stop)?;
            thread::sleep(lasting);
            all.signal(node, Signal::Continue).map(|()| "one frozen")
        }
        3 => {
            all.pair.lab.cut_port(node, BACK)?;
            thread::sleep(lasting);
            all.pair.lab.heal_port(node, BACK).map(|()| "one cut off")
        }
        4 => {
            let (seconds, sign) = (random.below(WRONG_MAX) as i64, if random.below(2) == 0 { 1 } else { -1 });
            clock::set(node, sign * seconds)?;
            thread::sleep(lasting);
            Ok("one clock set")
        }
        _ => {
            all.pair.lab.partition(BACK, BALANCERS[0], BALANCERS[1])?;
            thread::sleep(lasting);
            all.pair.lab.heal_partitions().map(|()| "balancers cut off from each other")
        }
    }
}

/// Records one history of clients under faults. Also returns the number of writes without a response.
fn record(all: &mut CygnetPair, random: &mut Random, texts: &AtomicU64) -> Result<(Vec<Recorded>, usize)> {
    let first = look(NODES[0])?.context("nothing is wrong yet, and no configuration is shown")?;
    let clients = Clients {
        done: AtomicBool::new(false),
        moments: AtomicU64::new(2),
        texts,
        looks: AtomicU64::new(0),
        puts: AtomicU64::new(0),
    };
    let mut recorded = vec![Recorded { began: 0, ended: Some(1), operation: first }];
    let (versions, over) = (Versions::default(), AtomicBool::new(false));
    thread::scope(|scope| {
        let work = |client| {
            let random = Random::new(random.draw());
            let clients = &clients;
            scope.spawn(move || clients.work(client, random))
        };
        let workers: Vec<_> = (0..CLIENTS).map(work).collect();
        let (seen, end) = (&versions, &over);
        let watch = |node| scope.spawn(move || seen.watch(node, end));
        let watchers = NODES.map(watch);
        let outcome: Result<()> = (0..FAULTS).try_for_each(|_| {
            let what = fault(all, random)?;
            println!("{what}");
            // Let the nodes agree again, so that there are operations to check.
            thread::sleep(Duration::from_millis(500 + random.below(1_000)));
            Ok(())
        });
        // Faults that follow each other closely leave little time for anything that could contradict itself.
        let outcome = outcome.and_then(|()| {
            wait::until(LIMIT, "reads and writes", || {
                let few = [&clients.looks, &clients.puts]
                    .iter()
                    .any(|count| count.load(Ordering::Relaxed) <= ENOUGH);
                Ok((!few).then_some(()))
            })
        });
        clients.done.store(true, Ordering::Relaxed);
        let worked: Vec<_> = workers.into_iter().map(thread::ScopedJoinHandle::join).collect();
        over.store(true, Ordering::Relaxed);
        for done in worked {
            recorded.extend(done.map_err(|_| anyhow!("a client panicked"))??);
        }
        for watcher in watchers {
            watcher.join().map_err(|_| anyhow!("a watcher panicked"))??;
        }
        outcome
    })?;
    let untold = recorded.iter().filter(|recorded| recorded.ended.is_none()).count();
    versions.settle(&mut recorded)?;
    Ok((recorded, untold))
}

#[test]
fn writes_and_reads_are_linearizable_under_node_and_clock_faults() -> Result<()> {
    enter::once(|| {
        let (mut random, texts) = (Random::of_environment("agreement"), AtomicU64::new(1));
        let with_clock = |name| {
            Ok(NodeSettings { environment: clock::environment(name)?, ..NodeSettings::new(name, &NODES) })
        };
        let nodes = NODES.into_iter().map(with_clock).collect::<Result<Vec<_>>>()?;
        let mut all = CygnetPair::start_with(&nodes, &ClusterSettings::default())?;
        let (mut looks, mut puts, mut unknown) = (0, 0, 0);
        let began = Instant::now();
        for round in 0..runs() {
            for node in &all.nodes {
                node.wait_status(LIMIT, "a quorum", |status| status.quorum.reached)?;
            }
            let (recorded, untold) =
                record(&mut all, &mut random, &texts).with_context(|| format!("round {round}"))?;
            unknown += untold;
            for Recorded { operation, .. } in &recorded {
                match operation {
                    Operation::Look { .. } => looks += 1,
                    Operation::Put { version: Some(_), .. } => puts += 1,
                    Operation::Put { version: None, .. } => {}
                }
            }
            ensure!(is_linearizable(&recorded), "no order explains round {round}: {recorded:#?}");
        }
        let told = format!(
            "{looks} reads, {puts} writes, {unknown} of unknown end in {} histories, {} s: each has an order",
            runs(),
            began.elapsed().as_secs()
        );
        figure("agreement", &told);
        let enough = ENOUGH as usize * runs();
        ensure!(looks > enough && puts > enough, "too little happened to prove anything: {told}");
        Ok(())
    })
}

/// Builds a history from steps: start, end and operation.
fn history(steps: &[(u64, Option<u64>, Operation)]) -> Vec<Recorded> {
    steps.iter().map(|&(began, ended, operation)| Recorded { began, ended, operation }).collect()
}

#[test]
fn the_checker_finds_a_stale_read_a_lost_write_and_a_version_given_twice() {
    let look = |version, text| Operation::Look { version, text };
    let put = |text, version| Operation::Put { text, version };
    let fine = [(0, Some(1), look(1, 0)), (2, Some(5), put(7, Some(2))), (3, Some(4), look(1, 0))];
    assert!(is_linearizable(&history(&fine)), "the read may come before the write that it overlaps");
    let stale = [(0, Some(1), look(1, 0)), (2, Some(3), put(7, Some(2))), (4, Some(5), look(1, 0))];
    assert!(!is_linearizable(&history(&stale)));
    let lost = [(0, Some(1), put(7, Some(2))), (2, Some(3), put(8, Some(3))), (4, Some(5), look(3, 7))];
    assert!(!is_linearizable(&history(&lost)));
    let twice = [(0, Some(1), look(1, 0)), (2, Some(3), put(7, Some(2))), (4, Some(5), put(8, Some(2)))];
    assert!(!is_linearizable(&history(&twice)));
}

#[test]
fn the_checker_accepts_an_indeterminate_write_at_most_once() {
    let look = |version, text| Operation::Look { version, text };
    let settled = |steps: &[(u64, Option<u64>, Operation)], made: &[(u64, u64)]| {
        let mut recorded = history(steps);
        Versions(Mutex::new(made.iter().copied().collect())).settle(&mut recorded).unwrap();
        is_linearizable(&recorded)
    };
    let unknown = (2, None, Operation::Put { text: 7, version: None });
    let never = [(0, Some(1), look(1, 0)), unknown, (4, Some(5), look(1, 0))];
    assert!(settled(&never, &[(1, 0)]));
    let late = [(0, Some(1), look(1, 0)), unknown, (4, Some(5), look(1, 0)), (6, Some(7), look(2, 7))];
    assert!(settled(&late, &[(1, 0), (2, 7)]));
    assert!(!settled(&late, &[(1, 0)]), "what is read was made");
    let undone = [(0, Some(1), look(1, 0)), unknown, (4, Some(5), look(2, 7)), (6, Some(7), look(1, 0))];
    assert!(!settled(&undone, &[(1, 0), (2, 7)]));
}

//! One core, with peers that the test plays. The simulator runs whole clusters.

mod assigning;
mod following;
mod own_node;
mod queues;

use cygnet_config::parse_cluster;
use cygnet_ha::state::{Command, EventBatch, Kind, Origin, State, WireEvent};

use super::*;
use crate::shared::view::{Observation, PeerObservation, ViewTracker};
use crate::tests::fake::vip;
use crate::types::hooks::{Claims, Progress, Turn};
use crate::types::report::NodeReport;

const TICK: Duration = Duration::from_millis(50);

/// The core of node 1 with its surroundings, which the test changes at will.
struct Rig {
    core: Core,
    config: Arc<ClusterConfig>,
    now: Time,
    events: EventLog,
    views: ViewTracker,
    peers: Vec<PeerObservation>,
    vips: Vec<VipView>,
    watches: bool,
    arrivals: BTreeMap<String, Time>,
    log: State,
    /// The kinds of the events about the hook.
    recorded: Vec<&'static str>,
}

/// `hook`: the keys of a hook without its name and command.
fn config(name: &str, hook: &str) -> Arc<ClusterConfig> {
    let peers = "peers = ['192.0.2.11', '192.0.2.12']";
    let vip = |id| format!("[[vip]]\nname = 'v{id}'\naddress = '192.0.2.{id}'\nid = {id}\n{peers}\n");
    let text = format!("{}{}[[hook]]\nname = '{name}'\ncommand = ['/bin/true']\n{hook}", vip(1), vip(2));
    Arc::new(parse_cluster(&text, "c").unwrap())
}

impl Rig {
    fn new(life: u64, hook: &str, stored: Stored, is_upgrade: bool) -> Self {
        let mut rig = Self {
            core: Core::restore((1, life), stored, is_upgrade),
            config: config("h", hook),
            now: Time::ZERO,
            events: EventLog::new(life, || 0),
            views: ViewTracker::default(),
            peers: Vec::new(),
            vips: Vec::new(),
            watches: false,
            arrivals: BTreeMap::new(),
            log: State::default(),
            recorded: Vec::new(),
        };
        rig.with_inputs(Core::update);
        rig
    }

    fn alone(hook: &str) -> Self {
        Self::new(1, hook, Stored::default(), false)
    }

    fn with_inputs<T>(&mut self, work: impl FnOnce(&mut Core, &Inputs<'_>, Time) -> T) -> T {
        let observation =
            Observation { id: 1, leader: Some(1), peers: self.peers.clone(), ..Default::default() };
        let inputs = Inputs {
            view: &self.views.update(self.now, observation),
            config: &self.config,
            version: 1,
            is_caught_up: true,
            chronicle: self.log.chronicle(),
            epoch: 1,
            events: &self.events,
            vips: &self.vips,
            watches: self.watches,
            unix_ms: self.now.ms(),
        };
        work(&mut self.core, &inputs, self.now)
    }

    fn record(&mut self, severity: Severity, subject: &str, kind: &str) {
        self.events.record_kind(severity, subject, kind, kind, "");
    }

    /// Sets a role without an event.
    fn set_role(&mut self, name: &str, role: Role) {
        self.vips.retain(|vip| vip.name != name);
        self.vips.push(VipView { name: name.to_owned(), role, ..vip() });
    }

    fn enter(&mut self, vip: &str, role: Role) {
        self.record(Severity::Info, &subject_of(vip), role.word());
        self.set_role(vip, role);
    }

    /// An event of the node's first process enters the log.
    fn commit(&mut self, node: u64, event: &Event) {
        let sequence = self.log.index() + 1;
        let command =
            Command::new(Kind::Events(EventBatch { life: node, events: vec![WireEvent::of(event)] }));
        self.log.apply(sequence, &Command { origin: Some(Origin { node, sequence }), ..command }).unwrap();
    }

    /// An event of node 2 enters the log.
    fn agree(&mut self, subject: &str, kind: &str) {
        let event =
            Event { sequence: self.log.index() + 1, ..synthetic_event(subject.to_owned(), Role::Down, 0) };
        self.commit(2, &Event { kind: kind.to_owned(), ..event });
    }

    /// Sets the last report of node 2.
    fn hear(&mut self, has_link: bool, progress: Progress, claims: Option<Claims>) {
        let hooks = self.config.hooks.iter().map(|hook| (hook.name.clone(), progress)).collect();
        let claims = claims.unwrap_or_default();
        let hooks = Some(HooksReport { life: 2, epoch: 1, hooks, claims, ..HooksReport::default() });
        let report = Some(Arc::new(NodeReport { config_version: 1, hooks, ..NodeReport::default() }));
        self.peers = vec![PeerObservation { id: 2, has_link, report, ..Default::default() }];
    }

    /// Node 2 is connected, and has done nothing yet.
    fn hear_idle_peer(&mut self) {
        self.hear(true, self.idle_progress(), None);
    }

    /// The progress of a node with the same hook, before any event.
    fn idle_progress(&self) -> Progress {
        let filter = self.progress().turn.unwrap().filter;
        Progress { turn: Some(Turn { filter, ..Turn::default() }), ..Progress::default() }
    }

    fn progress(&self) -> Progress {
        self.core.report().unwrap().hooks["h"]
    }

    fn step(&mut self) -> Vec<Action> {
        self.now = self.now + TICK;
        self.with_inputs(Core::step)
    }

    fn tick(&mut self) -> Vec<Run> {
        let actions = self.step();
        let run = |action| match action {
            Action::Run(run) => Some(run),
            Action::Record { kind, .. } => {
                self.recorded.push(kind);
                None
            }
            Action::Cancel { .. } => None,
        };
        actions.into_iter().filter_map(run).collect()
    }

    /// The runs that begin within this time, all of which succeed at once.
    fn pass(&mut self, seconds: u64) -> Vec<Run> {
        let mut all = Vec::new();
        for _ in 0..seconds * 20 {
            for run in self.tick() {
                self.core.ended(&run, Ok(()), self.now);
                all.push(run);
            }
        }
        all
    }

    fn fail(&mut self, run: &Run, retry_after: Option<Duration>) {
        self.core.ended(run, Err(HookFailure { why: "no".to_owned(), retry_after }), self.now);
    }

    fn stop(&mut self) {
        self.with_inputs(Core::stop);
    }

    /// The next process of this node.
    fn succeed(mut self, hook: &str, end: Option<End>) -> Self {
        if end.is_some() {
            self.with_inputs(Core::close);
        }
        let stored =
            serde_json::from_slice(&serde_json::to_vec(&self.core.save(end).unwrap()).unwrap()).unwrap();
        Self::new(self.core.own.1 + 10, hook, stored, end == Some(End::Retire))
    }

    fn is_failing(&self) -> bool {
        self.core.states(self.now).any(|(_, hook)| hook.failing.is_some())
    }
}

fn kinds(runs: &[Run]) -> Vec<&str> {
    runs.iter().map(|run| run.event.kind.as_str()).collect()
}

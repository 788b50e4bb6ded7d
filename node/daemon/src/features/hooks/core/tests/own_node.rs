//! Tests of a single core: local hooks, stops, `Retry-After`, and full queues.

use cygnet_config::parse_cluster;

use super::*;

/// A core with its surroundings, which the test changes at will.
pub(super) struct Rig {
    pub(super) core: Core,
    config: ClusterConfig,
    pub(super) now: Time,
    events: Vec<Event>,
    pub(super) peers: BTreeMap<u64, Peer>,
    pub(super) held: BTreeMap<String, bool>,
    roles: BTreeMap<String, Role>,
    watches: bool,
    pub(super) log: State,
}

impl Rig {
    /// `hook`: the keys of a hook without its name and command.
    pub(super) fn new(own: (u64, u64), hook: &str, stored: Stored, now: Time) -> Self {
        let vip = |id| {
            format!(
                "[[vip]]\nname = 'v{id}'\naddress = '192.0.2.{id}'\nprotocol = 'vrrp3'\nid = {id}\nmode = 'hold'\n"
            )
        };
        let text = format!("{}{}[[hook]]\nname = 'h'\ncommand = ['/bin/true']\n{hook}", vip(1), vip(2));
        let (config, core) = (parse_cluster(&text, "c").unwrap(), Core::new(own, stored, now));
        let (peers, held, log) = (BTreeMap::new(), BTreeMap::new(), State::default());
        let mut rig = Self {
            core,
            config,
            now,
            events: Vec::new(),
            peers,
            held,
            roles: BTreeMap::new(),
            watches: false,
            log,
        };
        let config = rig.config.clone();
        rig.with_view(|core, view| core.configure(&config, &[], view, now));
        rig
    }

    pub(super) fn alone(hook: &str) -> Self {
        Self::new((1, 1), hook, Stored::default(), Time::ZERO)
    }

    pub(super) fn rename_hook(&mut self, name: &str) {
        name.clone_into(&mut self.config.hooks[0].name);
        let (config, now) = (self.config.clone(), self.now);
        self.with_view(|core, view| core.configure(&config, &[], view, now));
    }

    fn with_view(&mut self, work: impl FnOnce(&mut Core, &View<'_>)) {
        let (chronicle, own) = (self.log.chronicle(), std::mem::take(&mut self.events));
        let (peers, held, roles, watches) = (&self.peers, &self.held, &self.roles, self.watches);
        work(
            &mut self.core,
            &View { chronicle, own: &own, peers, held, roles, watches, quorum: true, epoch: 1, unix_ms: 0 },
        );
    }

    pub(super) fn record(&mut self, severity: Severity, subject: &str, kind: &str) {
        let sequence = self.core.seen() + self.events.len() as u64 + 1;
        self.events.push(event(sequence, severity, subject, kind));
    }

    pub(super) fn enter(&mut self, vip: &str, role: Role) {
        self.record(Severity::Info, &subject_of(vip), role.word());
        self.roles.insert(subject_of(vip), role);
        self.held.remove(vip);
        self.held.extend((role == Role::Active).then(|| (vip.to_owned(), false)));
    }

    /// An event of node 2 enters the log.
    pub(super) fn agree(&mut self, subject: &str, kind: &str) {
        let sequence = self.log.index() + 1;
        let events = vec![WireEvent::of(&event(sequence, Severity::Info, subject, kind))];
        let command = Command::new(Kind::Events(EventBatch { life: 2, events }));
        self.log.apply(sequence, &Command { origin: Some(Origin { node: 2, sequence }), ..command }).unwrap();
    }

    /// Node 2 is connected, runs the released program, and has done nothing yet.
    pub(super) fn hear_idle_peer(&mut self) {
        let hooks = [("h".to_owned(), Progress::default())].into();
        let report = HooksReport { life: 2, epoch: 1, hooks, ..HooksReport::default() };
        self.peers.insert(2, Peer { connected: true, in_sync: true, report: Some(report) });
    }

    pub(super) fn tick(&mut self) -> Vec<Run> {
        self.now = self.now + TICK;
        let now = self.now;
        self.with_view(|core, view| core.update(view, now));
        let run = |action| if let Action::Run(run) = action { Some(run) } else { None };
        self.core.step(now).into_iter().filter_map(run).collect()
    }

    /// The runs that begin within this time, all of which succeed at once.
    pub(super) fn pass(&mut self, seconds: u64) -> Vec<Run> {
        let mut all = Vec::new();
        for _ in 0..seconds * 20 {
            for run in self.tick() {
                self.core.ended(&run, Ok(()), self.now);
                all.push(run);
            }
        }
        all
    }

    pub(super) fn fail(&mut self, run: &Run, retry_after: Option<Duration>) {
        self.core.ended(run, Err(Failure { why: "no".to_owned(), retry_after }), self.now);
    }

    /// The next process of this node.
    pub(super) fn succeed(mut self, hook: &str, end: Option<End>) -> Self {
        end.into_iter().for_each(|end| self.core.close(end, &["v2".to_owned()]));
        let stored = serde_json::from_slice(&serde_json::to_vec(&self.core.stored()).unwrap()).unwrap();
        let next = Self::new((self.core.own.0, self.core.own.1 + 10), hook, stored, self.now);
        Self {
            peers: self.peers,
            held: if end == Some(End::Upgrade) { self.held } else { BTreeMap::new() },
            ..next
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.core.states(self.now).any(|(_, hook)| hook.failing.is_some())
    }
}

fn event(sequence: u64, severity: Severity, subject: &str, kind: &str) -> Event {
    let (subject, kind) = (subject.to_owned(), kind.to_owned());
    Event { sequence, unix_ms: 0, severity, subject, what: kind.clone(), kind, why: String::new() }
}

pub(super) fn kinds(runs: &[Run]) -> Vec<&str> {
    runs.iter().map(|run| run.event.kind.as_str()).collect()
}

const LOCAL: &str = "events = ['active', 'standby', 'down']\nlocal = true";

#[test]
fn a_local_hook_of_a_watching_node_gets_the_end_of_its_own_role_and_none_of_the_other_daemon() {
    let mut rig = Rig::alone(LOCAL);
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"]);
    rig.watches = true;
    for role in [Role::Standby, Role::Active, Role::Standby, Role::Active, Role::Down] {
        rig.enter("v1", role);
    }
    assert_eq!(kinds(&rig.pass(1)), ["standby"]);
    rig.watches = false;
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"]);
}

#[test]
fn a_local_hook_ends_the_role_from_before_a_crash_also_if_the_node_now_watches() {
    let crashed = |has_released: bool| {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        rig.enter("v2", Role::Standby);
        assert_eq!(kinds(&rig.pass(1)), ["active", "standby"]);
        if has_released {
            rig.enter("v1", Role::Standby);
            assert_eq!(kinds(&rig.tick()), ["standby"], "and the crash ends this run");
        }
        rig.succeed(LOCAL, None).succeed(LOCAL, None)
    };
    for has_released in [false, true] {
        let mut rig = crashed(has_released);
        rig.watches = true;
        rig.enter("v1", Role::Standby);
        rig.enter("v2", Role::Standby);
        let runs = rig.pass(1);
        assert_eq!((kinds(&runs), runs[0].event.subject.as_str()), (vec!["standby"], "vip v1"));
    }
    let mut rig = crashed(false);
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"], "the first role after a start is always new");
}

#[test]
fn a_local_hook_gets_a_role_that_has_no_event() {
    let down_after_an_upgrade = || {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        rig.enter("v2", Role::Standby);
        rig.pass(1);
        let mut rig = rig.succeed(LOCAL, None).succeed(LOCAL, Some(End::Upgrade));
        rig.roles = ["v1", "v2"].map(|vip| (subject_of(vip), Role::Down)).into();
        assert_eq!(rig.pass(2), [], "the event may still come");
        rig
    };
    let runs = down_after_an_upgrade().pass(10);
    assert_eq!(kinds(&runs), ["down", "down"]);
    assert_ne!(runs[0].id(), runs[1].id());

    let mut stopped = down_after_an_upgrade();
    stopped.core.stop(stopped.now);
    assert_eq!(kinds(&stopped.tick()), ["down"]);

    let mut watching = down_after_an_upgrade();
    watching.watches = true;
    assert_eq!(kinds(&watching.pass(10)), ["standby"]);
}

#[test]
fn a_local_hook_gets_each_own_role_in_order_and_none_of_another_node() {
    let mut rig = Rig::alone(LOCAL);
    rig.agree("vip v1", "down");
    for role in [Role::Standby, Role::Active, Role::Standby] {
        rig.enter("v1", role);
    }
    assert_eq!(kinds(&rig.pass(10)), ["standby", "active", "standby"]);
    let mut upgraded = rig.succeed(LOCAL, Some(End::Upgrade));
    upgraded.enter("v1", Role::Standby);
    upgraded.enter("v2", Role::Standby);
    assert_eq!(upgraded.pass(10), [], "an upgrade changes no role");
    upgraded.enter("v1", Role::Active);
    assert_eq!(kinds(&upgraded.tick()), ["active"]);
    let mut restarted = upgraded.succeed(LOCAL, None);
    restarted.enter("v1", Role::Standby);
    assert_eq!(kinds(&restarted.pass(10)), ["standby"], "the role before the crash is over");
}

#[test]
fn a_local_hook_is_not_retried_for_a_role_that_is_over() {
    for changes_while_running in [false, true] {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        let run = rig.tick().remove(0);
        if changes_while_running {
            rig.enter("v1", Role::Standby);
            assert_eq!(rig.tick(), [], "one at a time");
            rig.fail(&run, None);
        } else {
            rig.fail(&run, None);
            rig.enter("v1", Role::Standby);
        }
        assert_eq!(kinds(&rig.pass(10)), ["standby"]);
    }
}

#[test]
fn a_node_that_stops_runs_its_own_event_although_an_older_one_of_another_node_waits() {
    let mut rig = Rig::alone("events = ['down']");
    rig.hear_idle_peer();
    rig.agree("vip v2", "down");
    rig.enter("v1", Role::Down);
    assert_eq!(rig.pass(5), [], "in order");
    rig.core.stop(rig.now);
    assert!(!rig.core.has_finished(rig.now));
    let runs = rig.pass(2);
    assert_eq!((runs.len(), runs[0].node), (1, 1));
    assert!(rig.core.has_finished(rig.now));
    assert!(!rig.core.report().unwrap().hooks["h"].covers(1), "the other node's event is not done");
}

#[test]
fn the_last_report_of_a_stopped_node_covers_events_that_are_agreed_on_later() {
    for (sequence, expected) in [(1, 0), (0, 1)] {
        let mut rig = Rig::alone("events = ['down']");
        let hooks = [("h".to_owned(), Progress { sequence, ..Progress::default() })].into();
        let report = HooksReport { life: 2, epoch: 1, hooks, stopping: true, claims: None };
        rig.peers.insert(2, Peer { connected: false, in_sync: true, report: Some(report) });
        rig.agree("vip v1", "down");
        assert_eq!(rig.pass(10).len(), expected);
    }
}

#[test]
fn a_stop_waits_for_one_more_attempt_of_a_hook_that_fails() {
    for (hook, attempts) in
        [("events = ['standby', 'down']", &["standby"][..]), (LOCAL, &["standby", "down"])]
    {
        let mut rig = Rig::alone(hook);
        rig.enter("v2", Role::Standby);
        let run = rig.tick().remove(0);
        rig.fail(&run, None);
        rig.enter("v1", Role::Down);
        rig.core.stop(rig.now);
        let mut runs = Vec::new();
        while !rig.core.has_finished(rig.now) {
            let run = rig.tick().remove(0);
            rig.fail(&run, None);
            runs.push(run);
        }
        assert_eq!(kinds(&runs), attempts);
    }
}

#[test]
fn retry_after_holds_back_later_events_too_and_a_failure_lasts_until_a_success() {
    let mut rig = Rig::alone("events = ['alert']\nretry_for = '10s'");
    rig.record(Severity::Alert, "service a", "no-server");
    let run = rig.tick().remove(0);
    rig.fail(&run, Some(Duration::from_secs(60)));
    assert_eq!(rig.pass(30), []);
    assert!(rig.is_failing(), "although the event was given up");
    rig.record(Severity::Alert, "service b", "no-server");
    assert_eq!(rig.pass(29), []);
    assert_eq!(rig.pass(2).len(), 1);
    assert!(!rig.is_failing());
}

#[test]
fn no_alert_and_no_all_clear_is_lost_when_all_services_fail_at_once() {
    let mut rig = Rig::alone("events = ['alert', 'server-down']");
    for (severity, kind) in [(Severity::Alert, "no-server"), (Severity::Info, "no-server-cleared")] {
        for subject in (0..250).map(|number| format!("service s{number}")) {
            rig.record(severity, &subject, kind);
            (0..4).for_each(|_| rig.record(Severity::Warning, &subject, "server-down"));
        }
    }
    let runs = rig.pass(60);
    let count = |kind| kinds(&runs).iter().filter(|one| **one == kind).count();
    assert_eq!(["no-server", "no-server-cleared", "server-down"].map(count), [250, 250, queue::WAITING_MAX]);
}

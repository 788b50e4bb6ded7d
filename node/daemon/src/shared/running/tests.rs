use cygnet_config::{parse_node, unused_sections};
use cygnet_ha::consensus::Applied;
use cygnet_ha::state::{Admin, Command, Kind, PutConfig, SetServer, State};
use cygnet_traffic::plan;
use tokio::sync::watch;

use super::*;
use crate::shared::replica::Replica;

const NODE: &str = r#"name = "lb1"
source = "10.0.0.1"
[cluster]
name = "demo"
insecure = true
[[cluster.member]]
id = 1
name = "lb1"
address = "10.0.0.1:7300"
"#;

const TWO_ADDRESSES: &str = r#"[[service]]
name = "web"
listen = ["10.0.0.1:80", "10.0.0.1:81"]
[[service.server]]
name = "s1"
address = "10.1.0.11:8080"
"#;

/// Runs here only if 10.0.0.1 is not the node's source address.
const VIRTUAL_SOURCE: &str = r#"[[vip]]
name = "www"
address = "10.0.0.1"
protocol = "vrrp3"
id = 51
mode = "watch"
"#;

fn node() -> NodeConfig {
    parse_node(NODE, "node.toml").unwrap()
}

/// The log, and the state that it replicates.
struct Log {
    state: State,
    replica: Replica,
    replicated: watch::Receiver<Arc<Replicated>>,
}

impl Log {
    fn new() -> Self {
        let (replica, replicated) = Replica::new(None, None, Arc::default());
        Self { state: State::default(), replica, replicated }
    }

    fn apply(&mut self, kind: Kind) -> Arc<Replicated> {
        self.state.apply(self.state.index() + 1, &Command::new(kind)).unwrap();
        self.replica.config(&self.state);
        Arc::clone(&self.replicated.borrow())
    }

    fn put(&mut self, text: &str) -> Arc<Replicated> {
        self.apply(Kind::PutConfig(PutConfig { text: text.to_owned(), ..PutConfig::default() }))
    }

    fn drain(&mut self) -> Arc<Replicated> {
        let (service, server) = ("web".to_owned(), "s1".to_owned());
        self.apply(Kind::SetServer(SetServer { service, server, state: Admin::Drain as i32 }))
    }
}

fn runs(verdict: ChangeEffect) -> Checked {
    match verdict {
        ChangeEffect::Runs(checked) => *checked,
        ChangeEffect::Known => panic!("known"),
        ChangeEffect::Refused(problem) => panic!("refused: {problem}"),
    }
}

fn running(replicated: &Arc<Replicated>) -> Running {
    let checked = runs(evaluate(&node(), replicated, &Running::default()));
    Running {
        made_from: Arc::clone(replicated),
        version: replicated.version(),
        cluster: checked.cluster,
        ..Running::default()
    }
}

fn problem(last: u16) -> ListenProblem {
    let address = ListenAt::tcp(([10, 0, 0, 1], last).into());
    let what = format!("{address}: taken");
    ListenProblem { service: "web".into(), address, further: 0, what, occupant: None }
}

#[test]
fn nothing_is_evaluated_before_the_first_configuration() {
    let replicated = Replicated::default();
    assert!(matches!(evaluate(&node(), &replicated, &Running::default()), ChangeEffect::Known));
    let (ready, reason) = Running::default().readiness();
    assert!(!ready);
    assert_eq!(reason, "no configuration has been applied yet");
}

#[test]
fn a_version_is_evaluated_once_even_after_a_drain() {
    let mut log = Log::new();
    let running = running(&log.put(TWO_ADDRESSES));
    let drained = log.drain();
    assert!(matches!(evaluate(&node(), &drained, &running), ChangeEffect::Known));
    assert_eq!(drained.admin("web", "s1"), plan::Admin::Drain);
}

#[test]
fn a_rejected_version_is_evaluated_again_and_so_is_the_next_one() {
    let mut log = Log::new();
    let mut running = running(&log.put(TWO_ADDRESSES));
    let bad = log.put(VIRTUAL_SOURCE);
    let ChangeEffect::Refused(problem) = evaluate(&node(), &bad, &running) else { panic!("it cannot run") };
    assert!(problem.contains("\"10.0.0.1\" is virtual (vip www)"), "{problem}");
    running.made_from = bad;
    running.problem = Some(problem);
    assert!(running.readiness().0, "the old one goes on");
    assert!(matches!(evaluate(&node(), &log.drain(), &running), ChangeEffect::Refused(_)));
    assert_eq!(runs(evaluate(&node(), &log.put(TWO_ADDRESSES), &running)).cluster.services.len(), 1);
}

#[test]
fn another_text_under_the_same_number_is_another_configuration() {
    let running = running(&Log::new().put(TWO_ADDRESSES));
    // A recovery has taken the number back, and the surviving node has used it again.
    let recovered = Log::new().put(&TWO_ADDRESSES.replace("web", "shop"));
    assert_eq!(recovered.version(), running.version);
    assert_eq!(runs(evaluate(&node(), &recovered, &running)).cluster.services[0].name, "shop");
}

#[test]
fn a_version_runs_once_its_missing_file_appears() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("vrrp.key");
    let vip = VIRTUAL_SOURCE.replace("10.0.0.1", "10.0.0.100");
    let text = format!("{vip}[vip.auth]\nkeys = [{{ id = 1, file = {key:?} }}]\n");
    let node = parse_node(&format!("interface = \"eth0\"\n{NODE}"), "node.toml").unwrap();
    let made_from = Log::new().put(&text);
    let ChangeEffect::Refused(problem) = evaluate(&node, &made_from, &Running::default()) else {
        panic!("no key")
    };
    let running = Running { made_from: Arc::clone(&made_from), problem: Some(problem), ..Running::default() };
    std::fs::write(&key, "hex:".to_owned() + &"5e".repeat(32)).unwrap();
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    assert_eq!(runs(evaluate(&node, &made_from, &running)).vips.len(), 1);
}

#[test]
fn an_unused_vip_section_does_not_stop_the_node_from_serving() {
    let node = parse_node(&format!("{NODE}[vip.mail]\ninterface = \"eth1\"\n"), "node.toml").unwrap();
    let replicated = Log::new().put(TWO_ADDRESSES);
    assert_eq!(runs(evaluate(&node, &replicated, &Running::default())).cluster.services.len(), 1);
    assert_eq!(unused_sections(&node, &ClusterConfig::default()).len(), 1, "but it is told");
}

#[test]
fn a_node_whose_first_configuration_fails_reports_not_ready() {
    let mut log = Log::new();
    let made_from = log.put(VIRTUAL_SOURCE);
    let running = Running { made_from, problem: Some("no".to_owned()), ..Running::default() };
    assert_eq!(running.readiness(), (false, "configuration v1 does not run here".to_owned()));
}

#[test]
fn a_node_is_ready_while_one_listener_is_open() {
    let mut running = running(&Log::new().put(TWO_ADDRESSES));
    assert_eq!(running.readiness(), (true, "listening on 2 of 2 addresses".to_owned()));
    running.listen_problems = vec![problem(80)];
    assert_eq!(running.readiness(), (true, "listening on 1 of 2 addresses".to_owned()));
    running.listen_problems.push(problem(81));
    assert_eq!(running.readiness(), (false, "no service can listen".to_owned()));
    assert_eq!(running.listen_problems_of(&running.cluster.services[0]).len(), 2);
    assert!(running.listen_problems_of(&Service::new("other")).is_empty());
}

#[test]
fn a_listen_problem_is_reported_once() {
    let (first, second) = (problem(80), problem(81));
    assert_eq!(added(&[], std::slice::from_ref(&first)), [&first]);
    assert!(added(std::slice::from_ref(&first), std::slice::from_ref(&first)).is_empty());
    let both = [first.clone(), second.clone()];
    assert_eq!(added(std::slice::from_ref(&first), &both), [&second]);
}

#[test]
fn a_missing_source_is_reported_when_it_disappears_or_the_reason_changes() {
    let sources = |source: Result<&str, &str>| {
        let source =
            source.map(|address| SourceAddress::Fixed(address.parse().unwrap())).map_err(str::to_owned);
        Sources::from([(("web".to_owned(), "s1".to_owned()), source)])
    };
    let (here, gone) = (sources(Ok("10.0.0.1")), sources(Err("no route")));
    assert_eq!(lost(&here, &gone), [("web", "s1", "no route")]);
    assert_eq!(lost(&Sources::new(), &gone).len(), 1);
    assert_eq!(lost(&gone, &sources(Err("no address"))).len(), 1);
    assert!(lost(&gone, &gone).is_empty());
    assert!(lost(&gone, &here).is_empty());
}

#[test]
fn a_worker_hangs_after_three_checks_without_progress_unless_all_paused() {
    let mut watchdog = Watchdog::default();
    watchdog.observe([Time(1), Time(1)]);
    for turn in 2..5 {
        assert_eq!(watchdog.hung(), None);
        watchdog.observe([Time(turn), Time(1)]);
    }
    assert_eq!(watchdog.hung(), Some(1));
    watchdog.observe([Time(6), Time(6)]);
    assert_eq!(watchdog.hung(), None, "it turns again");
    // The machine slept: one check happens before the workers have run, the next one after.
    watchdog.observe([Time(6), Time(6)]);
    assert_eq!(watchdog.hung(), None);
    watchdog.observe([Time(90), Time(90)]);
    assert_eq!(watchdog.hung(), None);
}

//! Two nodes with the real replicated state, against a model of an authority.

use std::collections::BTreeSet;

use cygnet_config::model::KeyType;
use cygnet_config::parse_cluster;
use cygnet_ha::state::{Command, Kind, Outcome as Applied, State};

use super::*;
use crate::features::acme::record::{Account, Chain, Challenge, ChallengeKind};
use crate::features::acme::step::{Cause, OrderStatus};
use crate::features::acme::wanted::Demand;

const START: i64 = 1_800_000_000;
const MINUTE: i64 = 60;
const DAY: i64 = 86_400;
const DNS: &str = "[[acme]]\ndirectory = 'https://one.test/'\ndns = ['/bin/dns']\n";

#[derive(Default)]
struct FakeAuthority {
    orders: Vec<OrderStatus>,
    /// The chain of each finalized order, by its number.
    issued: BTreeMap<usize, Chain>,
    accounts: usize,
    lifetime: i64,
    failing: Vec<ChallengeKind>,
    failed_validations: Vec<i64>,
    /// The error of every request to the host `one.test`.
    outage: Option<StepError>,
    window: Option<(i64, i64)>,
    replaces: Vec<Option<String>>,
    dns: BTreeSet<String>,
}

#[derive(Default)]
struct Node {
    renewer: Renewer,
    is_dead: bool,
    /// Whether a firewall keeps it from the authority.
    is_cut_off: bool,
    /// The results that the next tick passes to the state machine.
    results: Vec<(String, Result<Outcome, StepError>)>,
}

struct World {
    nodes: [Node; 2],
    holder: usize,
    has_witness: bool,
    is_split: bool,
    log: State,
    authority: FakeAuthority,
    demand: Demand,
    elapsed_ms: u64,
    /// The holder dies after this many more requests and writes, before it sees the result.
    kill_after: Option<usize>,
}

fn demand(names: &[&str], authorities: &str) -> Demand {
    let service = |(at, names): (usize, &&str)| {
        format!(
            "[[service]]\nname = 's{at}'\nlisten = ['192.0.2.1:{}']\ntls.certificate = 'acme:{names}'\n\
             server = [{{ name = 's1', address = '10.0.0.1:80' }}]\n",
            443 + at
        )
    };
    let services: String = names.iter().enumerate().map(service).collect();
    let authorities =
        if authorities.is_empty() { "[[acme]]\ndirectory = 'https://one.test/'" } else { authorities };
    let vip = "[[vip]]\nname = 'www'\naddress = '192.0.2.1'\nprotocol = 'vrrp3'\nid = 1\nmode = 'hold'\n";
    Demand::of(&parse_cluster(&format!("{vip}{services}{authorities}"), "c").unwrap())
}

impl World {
    fn new(authorities: &str) -> Self {
        Self {
            nodes: Default::default(),
            holder: 0,
            has_witness: false,
            is_split: false,
            log: State::default(),
            authority: FakeAuthority { lifetime: 90 * DAY, ..FakeAuthority::default() },
            demand: demand(&["a.test,b.test"], authorities),
            elapsed_ms: 0,
            kill_after: None,
        }
    }

    fn with_certificate(authorities: &str) -> Self {
        let mut world = Self::new(authorities);
        world.run(30);
        assert_eq!(world.expiries(), [world.newest(); 2]);
        world
    }

    fn context(&self) -> Context<'_> {
        context(self.elapsed_ms, &self.demand)
    }

    fn has_quorum(&self) -> bool {
        !self.is_split && (self.has_witness || self.nodes.iter().all(|node| !node.is_dead))
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.elapsed_ms += 250;
            // The standby first, so that it learns of a write one tick late.
            for at in [1 - self.holder, self.holder] {
                if !self.nodes[at].is_dead {
                    self.tick(at);
                }
            }
        }
    }

    /// Jumps to this many seconds after the start, and runs for a while.
    fn run_at(&mut self, seconds: i64) {
        self.elapsed_ms = self.elapsed_ms.max(seconds.cast_unsigned() * 1000);
        self.run(30);
    }

    fn tick(&mut self, at: usize) {
        let unix = self.context().unix;
        self.demand.update_fallbacks(&self.nodes[at].renewer.ledger, unix);
        let (has_quorum, other) = (self.has_quorum(), &self.nodes[1 - at]);
        let peers: Vec<_> =
            (!other.is_dead && !self.is_split).then(|| other.renewer.report()).into_iter().collect();
        let held = (at == self.holder || self.is_split).then(|| "www".to_owned()).into_iter().collect();
        let duty = Duty {
            is_ready: true,
            held,
            held_elsewhere: None,
            is_first: at == self.holder,
            is_current: true,
        };
        let (context, node) = (context(self.elapsed_ms, &self.demand), &mut self.nodes[at]);
        if has_quorum {
            node.renewer.ledger.follow(self.log.acme());
        }
        for (id, result) in node.results.drain(..) {
            node.renewer.finish(&id, result, context);
        }
        for action in node.renewer.poll(&View { context, duty: &duty, has_quorum, peers: Some(&peers) }) {
            match action {
                Action::Run(task) => {
                    let result = match self.nodes[at].is_cut_off {
                        true => Err(StepError::new(Cause::Unavailable, "no connection")),
                        false => self.serve(&task),
                    };
                    self.nodes[at].results.push((task.id, result));
                }
                Action::Propose(put) => self.commit(at, &put),
            }
            self.kill_after = self.kill_after.map(|left| left - 1);
            if self.kill_after.take_if(|left| *left == 0).is_some() {
                return self.kill(at);
            }
        }
    }

    fn commit(&mut self, at: usize, put: &PutAcme) {
        let result = match self.log.apply(self.log.index() + 1, &Command::new(Kind::PutAcme(put.clone()))) {
            Ok(Applied::Refused(refusal)) => Err(refusal.to_string()),
            _ => Ok(()),
        };
        let now = self.context().now;
        if self.kill_after != Some(1) {
            self.nodes[at].renewer.ledger.follow(self.log.acme());
            self.nodes[at].renewer.on_proposed(put, result, now);
        }
    }

    /// Ends a process. Only its ledger survives, which is on the disk.
    fn kill(&mut self, at: usize) {
        let ledger = std::mem::take(&mut self.nodes[at].renewer.ledger);
        self.nodes[at] =
            Node { renewer: Renewer { ledger, ..Renewer::default() }, is_dead: true, ..Node::default() };
        self.holder = 1 - at;
    }

    fn revive(&mut self, at: usize) {
        (self.nodes[at].is_dead, self.holder) = (false, at);
    }

    fn serve(&mut self, task: &Task) -> Result<Outcome, StepError> {
        let (unix, authority) = (self.context().unix, &mut self.authority);
        let is_command = matches!(task.step, Step::AddDnsRecords(_) | Step::RemoveDnsRecords(_));
        if let Some(error) =
            authority.outage.clone().filter(|_| !is_command && task.authority.host() == "one.test")
        {
            return Err(error);
        }
        let number = task.step.order().map_or(0, |order| order.url.parse().unwrap());
        match &task.step {
            Step::Register => {
                authority.accounts += 1;
                let (url, email) = (authority.accounts.to_string(), task.authority.email.clone());
                return Ok(Outcome::Registered(Account {
                    url,
                    credentials: String::new(),
                    email,
                    is_gone: false,
                }));
            }
            Step::PlaceOrder { replaces, .. } => {
                let url = authority.orders.len().to_string();
                authority.orders.push(OrderStatus::Pending);
                authority.replaces.push(replaces.clone());
                let offer = |name: &String| {
                    let token = format!("{name} {url}");
                    let challenge = |kind| Challenge {
                        kind,
                        name: name.clone(),
                        token: token.clone(),
                        key_authorization: token.clone(),
                    };
                    [ChallengeKind::Http, ChallengeKind::Dns, ChallengeKind::TlsAlpn].map(challenge).to_vec()
                };
                let offers = task.names.iter().map(offer).collect();
                return Ok(Outcome::Placed { key: format!("key {url}"), url, offers });
            }
            Step::ReadOrder(_) => return Ok(Outcome::Status(authority.orders[number].clone(), None)),
            Step::AddDnsRecords(order) => {
                authority.dns.extend(order.dns_challenges().into_iter().map(|it| it.token));
            }
            Step::RemoveDnsRecords(stale) => {
                authority.dns.retain(|token| stale.iter().all(|it| it.token != *token));
            }
            Step::Validate(order) => {
                for node in self.nodes.iter().filter(|node| !node.is_dead && !self.is_split) {
                    let known = node.renewer.ledger.renewal(&task.id).and_then(|it| it.order.as_ref());
                    assert_eq!(
                        known.map(|it| &it.challenges),
                        Some(&order.challenges),
                        "each node can respond"
                    );
                }
                let fails = |it: &Challenge| {
                    authority.failing.contains(&it.kind)
                        || it.name == "typo.test"
                        || (it.kind == ChallengeKind::Dns && !authority.dns.contains(&it.token))
                };
                authority.orders[number] = if order.challenges.iter().any(fails) {
                    authority.failed_validations.push(unix - START);
                    OrderStatus::Invalid("connection refused".to_owned())
                } else {
                    OrderStatus::Ready
                };
            }
            Step::Finalize(order) => {
                assert_eq!(
                    (&authority.orders[number], &order.key),
                    (&OrderStatus::Ready, &format!("key {number}"))
                );
                authority.orders[number] = OrderStatus::Valid;
                let (pem, ari_id) = (String::new(), Some(format!("id.{number}")));
                authority.issued.insert(
                    number,
                    Chain { pem, not_before: unix, not_after: unix + authority.lifetime, ari_id },
                );
            }
            Step::Download(_) => return Ok(Outcome::Downloaded(authority.issued[&number].clone())),
            Step::QueryWindow(_) => {
                let (start, end) = authority.window.ok_or(StepError::new(Cause::Refused, "no ARI"))?;
                return Ok(Outcome::Window {
                    start: START + start,
                    end: START + end,
                    retry_after: Duration::from_secs(3600),
                });
            }
        }
        Ok(Outcome::Done)
    }

    fn state(&self, at: usize) -> AcmeCertificate {
        self.nodes[at].renewer.describe(&self.demand.certificates[0], self.context())
    }

    fn expiries(&self) -> [Option<i64>; 2] {
        [0, 1].map(|at| self.state(at).not_after)
    }

    fn newest(&self) -> Option<i64> {
        Some(self.authority.issued.values().map(|chain| chain.not_after).max().unwrap())
    }

    fn issued(&self) -> usize {
        self.authority.issued.len()
    }
}

fn context(elapsed_ms: u64, demand: &Demand) -> Context<'_> {
    Context {
        now: Time::ZERO + Duration::from_millis(elapsed_ms),
        unix: START + (elapsed_ms / 1000).cast_signed(),
        demand,
    }
}

#[test]
fn a_certificate_is_renewed_at_two_thirds_of_its_lifetime_and_a_short_one_at_half() {
    for (lifetime, due) in [(90 * DAY, 60 * DAY), (6 * DAY, 3 * DAY)] {
        let mut world = World::new("");
        world.authority.lifetime = lifetime;
        world.run(30);
        world.run_at(due - MINUTE);
        assert_eq!(world.issued(), 1);
        world.run_at(due + MINUTE);
        assert_eq!((world.issued(), world.authority.accounts), (2, 1));
        assert_eq!(world.expiries(), [world.newest(); 2]);
        assert_eq!(world.authority.replaces, [None, None], "without ARI there is no `replaces`");
    }
}

#[test]
fn a_renewal_yields_one_certificate_whenever_its_node_dies() {
    for (authorities, has_witness) in [("", false), ("", true), (DNS, false), (DNS, true)] {
        for (day, downtime) in [(61, 0), (61, 30), (80, 0), (80, 30)] {
            let mut steps = 1;
            loop {
                let mut world = World { has_witness, ..World::with_certificate(authorities) };
                (world.elapsed_ms, world.kill_after) = (day * 86_400_000, Some(steps));
                (0..30).for_each(|_| world.run(u64::from(!world.nodes[0].is_dead)));
                if !world.nodes[0].is_dead {
                    break;
                }
                world.run(downtime);
                world.revive(0);
                world.run(40);
                let case = format!(
                    "step {steps}, day {day}, down {downtime} s, witness {has_witness}, {authorities}"
                );
                assert_eq!((world.issued(), world.expiries()), (2, [world.newest(); 2]), "{case}");
                assert!(world.authority.dns.is_empty() && world.state(0).error.is_none(), "{case}");
                assert!(world.nodes.iter().all(|node| !node.renewer.report().has_unshared), "{case}");
                steps += 1;
            }
            assert!(steps > 9, "{steps}");
        }
    }
}

#[test]
fn a_survivor_without_a_quorum_renews_when_a_sixth_is_left_and_shares_the_result() {
    let mut world = World::with_certificate("");
    world.kill(0);
    world.run_at(74 * DAY);
    assert!(world.issued() == 1 && world.state(1).waits_for_quorum);
    world.run_at(75 * DAY + MINUTE);
    assert_eq!((world.issued(), world.state(1).not_after), (2, world.newest()));
    world.revive(0);
    world.run(60);
    assert_eq!((world.issued(), world.expiries()), (2, [world.newest(); 2]));
}

#[test]
fn after_a_split_the_later_expiry_wins() {
    for holder in [0, 1] {
        let mut world = World { is_split: true, ..World::with_certificate("") };
        world.kill(1 - holder);
        world.run_at(80 * DAY);
        world.revive(1 - holder);
        world.run_at(81 * DAY);
        assert_eq!(world.issued(), 3);
        (world.is_split, world.holder) = (false, 0);
        world.run(30);
        assert_eq!((world.issued(), world.expiries()), (3, [world.newest(); 2]));
    }
}

#[test]
fn the_back_off_grows_and_outlasts_restarts_and_moves() {
    let mut world = World::new("");
    world.authority.failing = vec![ChallengeKind::TlsAlpn, ChallengeKind::Http];
    world.run(30);
    for (attempts, delay) in (1..).zip([MINUTE, 10 * MINUTE, 100 * MINUTE, DAY, DAY]) {
        let (holder, last) = (world.holder, *world.authority.failed_validations.last().unwrap());
        world.kill(holder);
        world.nodes[holder].is_dead = false;
        world.run(5);
        let state = world.state(world.holder);
        assert_eq!(state.failed_attempts, attempts);
        assert!((0..5).contains(&(state.next_attempt - START - last - delay)), "{state:?}");
        assert!(state.error.unwrap().contains("one.test: tls-alpn-01: connection refused"));
        world.run_at(state.next_attempt - START);
    }
    assert_eq!(world.authority.failed_validations.iter().filter(|at| **at < 3600).count(), 5);
    world.authority.failing.clear();
    let standby = 1 - world.holder;
    world.nodes[standby].renewer.request(&world.demand.certificates[0]);
    world.run(30);
    assert_eq!((world.issued(), world.state(0).error), (1, None));
}

#[test]
fn a_challenge_that_has_worked_is_tried_first_next_time() {
    let mut world = World::new("");
    world.authority.failing = vec![ChallengeKind::TlsAlpn];
    world.run(30);
    assert_eq!((world.issued(), world.state(0).error), (1, None));
    world.run_at(61 * DAY);
    assert_eq!((world.issued(), world.authority.failed_validations.len()), (2, 1));
}

#[test]
fn retry_after_holds_against_a_request_and_another_authority_takes_over() {
    let limited = StepError {
        retry_after: Some(Duration::from_secs(7200)),
        ..StepError::new(Cause::Unavailable, "limit")
    };
    let mut world = World::new("");
    world.authority.outage = Some(limited);
    world.run(30);
    world.nodes[0].renewer.request(&world.demand.certificates[0]);
    assert!(world.state(0).next_attempt_in_s > 7100);
    world.demand = demand(
        &["a.test,b.test"],
        "[[acme]]\ndirectory = 'https://one.test/'\n[[acme]]\ndirectory = 'https://two.test/'",
    );
    world.run(30);
    assert_eq!(world.state(1).directory.as_deref(), Some("https://two.test/"));
}

#[test]
fn an_outage_of_the_authority_after_finalize_costs_no_second_certificate() {
    let mut world = World::new("");
    while world.issued() == 0 {
        world.elapsed_ms += 250;
        [1, 0].into_iter().for_each(|at| world.tick(at));
    }
    world.authority.outage = Some(StepError::new(Cause::Unavailable, "timeout"));
    world.run(30);
    assert_eq!(world.state(1).error.as_deref(), Some("one.test: timeout"));
    world.authority.outage = None;
    world.run(90);
    assert_eq!((world.issued(), world.expiries()), (1, [world.newest(); 2]));
}

#[test]
fn the_suggested_window_decides_and_an_error_of_ari_restores_the_default() {
    let mut world = World::new("");
    world.authority.window = Some((10 * DAY, 11 * DAY));
    world.run(30);
    let day = |world: &World| (world.state(1).next_attempt - START) / DAY;
    assert_eq!(day(&world), 10);
    let window = world.authority.window.take();
    world.run_at(DAY);
    assert_eq!(day(&world), 60);
    world.authority.window = window;
    world.run_at(11 * DAY);
    assert_eq!(world.authority.replaces, [None, Some("id.0".to_owned())]);
    world.run(600);
    assert_eq!(world.issued(), 2, "a window in the past causes no loop");
}

#[test]
fn a_new_name_that_fails_does_not_stop_the_renewal_of_the_others() {
    for (names, kept, issued) in
        [("a.test,b.test,typo.test", "a.test,b.test", 1), ("a.test,typo.test", "a.test", 2)]
    {
        let mut world = World::with_certificate("");
        world.demand = demand(&[names], "");
        world.run(60);
        assert_eq!(world.issued(), issued);
        world.run_at(61 * DAY);
        let fallback = world.nodes[0].renewer.describe(&world.demand.certificates[1], world.context());
        assert_eq!((fallback.names.join(","), fallback.not_after), (kept.to_owned(), world.newest()));
        assert!(world.issued() == issued + 1 && world.state(0).error.is_some());
    }
}

#[test]
fn an_expired_certificate_is_ordered_every_hour() {
    let mut world = World::with_certificate("");
    world.authority.outage = Some(StepError::new(Cause::Unavailable, "no connection"));
    (86..92).for_each(|day| world.run_at(day * DAY));
    world.run_at(92 * DAY + MINUTE);
    assert!((1..=60 * MINUTE).contains(&world.state(0).next_attempt_in_s), "{:?}", world.state(0));
}

#[test]
fn the_standby_renews_if_the_holder_cannot_reach_the_authority() {
    let mut world = World::with_certificate("");
    world.nodes[0].is_cut_off = true;
    world.run_at(61 * DAY);
    assert!(world.issued() == 1 && world.state(1).error.is_some());
    world.run(90);
    assert_eq!((world.issued(), world.expiries()), (2, [world.newest(); 2]));
    assert!(world.state(0).error.is_none());
}

#[test]
fn a_lost_account_is_created_again() {
    let mut world = World::with_certificate("");
    world.authority.outage = Some(StepError::new(Cause::AccountGone, "unknown"));
    world.elapsed_ms = 61 * 86_400_000;
    world.run(1);
    world.authority.outage = None;
    world.run(30);
    assert_eq!((world.issued(), world.authority.accounts), (2, 2));
}

#[test]
fn changes_of_the_authority_and_of_the_key_types_are_followed() {
    let mut world = World::with_certificate("");
    world.demand =
        demand(&["a.test,b.test"], "[[acme]]\ndirectory = 'https://two.test/'\nkeys = ['ecdsa', 'rsa']");
    world.run(60);
    let key_types = |world: &World| -> Vec<KeyType> {
        world.nodes[1].renewer.ledger.renewals().flat_map(|(_, it)| it.certificates.keys().copied()).collect()
    };
    assert_eq!((world.issued(), key_types(&world)), (3, vec![KeyType::Ecdsa, KeyType::Rsa]));
    world.demand = demand(&["a.test,b.test"], "[[acme]]\ndirectory = 'https://two.test/'\nkeys = ['rsa']");
    world.run(30);
    assert_eq!((world.issued(), key_types(&world)), (3, vec![KeyType::Rsa]));
}

#[test]
fn a_removed_certificate_stays_for_a_rollback_until_it_expires() {
    let mut world = World::with_certificate("");
    let before = std::mem::replace(&mut world.demand, demand(&[], ""));
    world.run_at(DAY);
    let removed = std::mem::replace(&mut world.demand, before);
    world.run(30);
    assert_eq!((world.issued(), world.expiries()), (1, [world.newest(); 2]));
    world.demand = removed;
    world.run_at(91 * DAY);
    assert_eq!((world.issued(), world.nodes[1].renewer.ledger.renewals().count()), (1, 0));
}

#[test]
fn many_certificates_share_one_account_and_orders_for_one_name_take_turns() {
    let names: Vec<String> = (0..12).map(|at| format!("n{at}.test,shared{}.test", at % 6)).collect();
    let mut world = World::new("");
    world.demand = demand(&names.iter().map(String::as_str).collect::<Vec<_>>(), "");
    for _ in 0..120 {
        world.run(1);
        let ledger = &world.nodes[0].renewer.ledger;
        let open: Vec<&String> =
            ledger.renewals().filter(|(_, it)| it.order.is_some()).flat_map(|(_, it)| &it.names).collect();
        assert!(
            open.len() <= 2 * CONCURRENT_MAX && open.iter().collect::<BTreeSet<_>>().len() == open.len(),
            "{open:?}"
        );
    }
    assert_eq!((world.issued(), world.authority.accounts), (12, 1));
}

#[test]
fn a_write_that_the_log_refuses_is_reported_and_the_certificate_is_obtained_anyway() {
    let mut world = World::new("");
    let filler =
        |at: u64| PutAcme { name: format!("{at:02}"), revision: 0, content: vec![1; 128 * 1024 - 2] };
    for at in 1..=64 {
        world.log.apply(at, &Command::new(Kind::PutAcme(filler(at)))).unwrap();
    }
    // The standby cannot respond to a challenge that it does not have.
    (world.nodes[1].is_dead, world.has_witness) = (true, true);
    world.run(15);
    let state = world.state(0);
    assert!(state.is_valid() && state.replication_error.unwrap().contains("limit"));
}

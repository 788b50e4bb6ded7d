//! The schedule of ACME over days and months, and failures at chosen moments.

mod names;

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_config::model::{KeyType, LETS_ENCRYPT_STAGING};
use cygnet_daemon::features::acme::record::{ChallengeKind, Renewal};
use cygnet_daemon::features::acme::step::{Cause, StepError};
use cygnet_daemon::types::acme::AcmeCertificate;
use cygnet_sim::Options;
use cygnet_sim::disk::Health;
use cygnet_sim::faults::Ending;
use cygnet_sim::feature::{Feature, Plugged};
use cygnet_sim::features::acme::authority::{Authority, MISTYPED};
use cygnet_sim::features::acme::{
    Acme, DROP_ORDERS, FORGET_FILE, IGNORE_LAGGING_PEERS, NAMES, ONE_AUTHORITY, WAIT_FOR_QUORUM, WITH_DNS,
};
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

const MINUTE: i64 = 60;
const DAY: i64 = 86_400;
const OTHER_AUTHORITY: &str = "[[acme]]\ndirectory = 'https://two.test/'\n";

/// Two balancers, of which node 1 holds the address, and perhaps a witness.
struct Cluster {
    world: World,
    /// Seconds since 1970.
    start: i64,
}

impl Cluster {
    fn new(has_witness: bool, authorities: &str) -> Self {
        Self::of(Plan::calm(1, 2 + u64::from(has_witness), has_witness), authorities)
    }

    fn of(plan: Plan, authorities: &str) -> Self {
        let world = World::new(plan, Options { only: Some(Acme::NAME), ..Options::default() });
        let mut cluster = Self { world, start: 0 };
        cluster.start = cluster.unix();
        cluster.acme().configure(&[NAMES], authorities);
        cluster.authority().lifetime = 90 * DAY;
        cluster
    }

    fn pair() -> Self {
        Self::new(false, ONE_AUTHORITY)
    }

    fn with_certificate(mut self) -> Self {
        self.run(10);
        self.assert_all_have_newest_of(1);
        self
    }

    fn plugged(&mut self) -> &mut Plugged<Acme> {
        self.world.feature().unwrap()
    }

    fn acme(&mut self) -> &mut Acme {
        &mut self.plugged().feature
    }

    fn authority(&mut self) -> &mut Authority {
        &mut self.acme().authority
    }

    fn unix(&mut self) -> i64 {
        let now = self.world.now;
        self.acme().unix(now)
    }

    fn run(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds)).unwrap();
    }

    fn run_until(&mut self, is_done: impl Fn(&mut Self) -> bool) {
        for _ in 0..30_000 {
            if is_done(self) {
                return;
            }
            self.world.run_for(Duration::from_millis(1)).unwrap();
        }
        panic!("not within 30 s");
    }

    /// Skips to this many seconds after the start.
    fn skip_to(&mut self, seconds: i64) {
        let (left, now) = ((self.start + seconds - self.unix()).max(0), self.world.now);
        self.acme().skip(Duration::from_secs(left.cast_unsigned()), now);
    }

    fn run_at(&mut self, seconds: i64) {
        self.skip_to(seconds);
        self.run(15);
    }

    /// The violation within the next 20 s.
    fn violation(&mut self) -> Option<String> {
        self.world.run_for(Duration::from_secs(20)).err().map(|violation| violation.0)
    }

    fn states(&mut self, node: u64) -> Vec<AcmeCertificate> {
        let (id, now) = (self.world.in_charge(node).unwrap().id, self.world.now);
        let Plugged { feature, processes, .. } = self.plugged();
        feature.certificates(&processes[&id], now)
    }

    fn state(&mut self, node: u64) -> AcmeCertificate {
        self.states(node).remove(0)
    }

    fn renewals(&mut self, node: u64) -> Vec<Renewal> {
        let id = self.world.in_charge(node).unwrap().id;
        self.plugged().processes[&id].renewer.ledger().renewals().map(|(_, it)| it.clone()).collect()
    }

    fn issued(&mut self) -> usize {
        self.authority().issued().count()
    }

    fn newest(&mut self) -> Option<i64> {
        self.authority().issued().map(|chain| chain.not_after).max()
    }

    fn replaced(&mut self) -> Vec<Option<String>> {
        self.authority().orders.iter().map(|order| order.replaces.clone()).collect()
    }

    #[track_caller]
    fn assert_all_have_newest_of(&mut self, issued: usize) {
        let expiries = [1, 2].map(|node| self.state(node).not_after);
        assert_eq!((self.issued(), expiries), (issued, [self.newest(); 2]));
        assert!(self.plugged().processes.values().all(|process| !process.renewer.report().has_unshared));
    }
}

#[test]
fn a_certificate_is_renewed_at_two_thirds_of_its_lifetime_and_a_short_one_at_half() {
    for (lifetime, due) in [(90 * DAY, 60 * DAY), (6 * DAY, 3 * DAY)] {
        let mut cluster = Cluster::pair();
        cluster.authority().lifetime = lifetime;
        cluster = cluster.with_certificate();
        cluster.run_at(due - MINUTE);
        assert_eq!(cluster.issued(), 1);
        cluster.run_at(due + MINUTE);
        cluster.assert_all_have_newest_of(2);
        assert_eq!(cluster.authority().accounts, 1);
        assert_eq!(cluster.replaced(), [None, None], "without ARI there is no `replaces`");
    }
}

#[test]
fn a_renewal_yields_one_certificate_at_whichever_step_its_node_dies() {
    for (authorities, has_witness, day, downtime) in [
        (ONE_AUTHORITY, false, 80, 15),
        (ONE_AUTHORITY, true, 61, 0),
        (WITH_DNS, false, 61, 0),
        (WITH_DNS, true, 61, 15),
    ] {
        for steps in 1.. {
            let mut cluster = Cluster::new(has_witness, authorities).with_certificate();
            cluster.skip_to(day * DAY);
            let last = cluster.acme().steps + steps;
            cluster.run_until(|cluster| cluster.acme().steps >= last);
            let was_complete = cluster.issued() == 2 && cluster.state(2).not_after == cluster.newest();
            cluster.world.stop(1, false);
            cluster.run(downtime);
            cluster.world.end_fault(Ending::Power { node: 1 }).unwrap();
            cluster.run(20);
            println!("step {steps}, day {day}, witness {has_witness}, {authorities}");
            cluster.assert_all_have_newest_of(2);
            assert!(cluster.authority().dns.is_empty() && cluster.state(1).error.is_none());
            if was_complete {
                assert!(steps > 8);
                break;
            }
        }
    }
}

#[test]
fn a_validation_that_meets_a_dead_holder_fails_and_the_next_challenge_is_tried() {
    for is_http_blocked in [false, true] {
        let mut cluster = Cluster::pair().with_certificate();
        cluster.authority().failing.extend(is_http_blocked.then_some(ChallengeKind::Http));
        cluster.acme().command = Some(1);
        cluster.run_until(|cluster| cluster.authority().is_validating());
        cluster.world.stop(1, true);
        cluster.run(20);
        let expected = if is_http_blocked { (1, 1) } else { (2, 0) };
        assert_eq!((cluster.issued(), cluster.state(2).failed_attempts), expected);
        cluster.run_at(2 * MINUTE);
        assert_eq!((cluster.issued(), cluster.state(2).error), (2, None));
    }
}

#[test]
fn a_survivor_without_a_quorum_renews_when_a_sixth_is_left_and_shares_the_result() {
    let mut cluster = Cluster::pair().with_certificate();
    cluster.world.stop(1, true);
    cluster.run(5);
    cluster.run_at(74 * DAY);
    assert!(cluster.issued() == 1 && cluster.state(2).waits_for_quorum);
    cluster.run_at(75 * DAY + MINUTE);
    assert_eq!((cluster.issued(), cluster.state(2).not_after), (2, cluster.newest()));
    cluster.world.end_fault(Ending::Power { node: 1 }).unwrap();
    cluster.run(20);
    cluster.assert_all_have_newest_of(2);
}

#[test]
fn of_two_nodes_that_have_renewed_in_turn_the_later_expiry_wins() {
    for (first, second) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::pair().with_certificate();
        cluster.world.stop(second, true);
        cluster.run(5);
        cluster.run_at(80 * DAY);
        cluster.world.stop(first, true);
        cluster.world.end_fault(Ending::Power { node: second }).unwrap();
        cluster.run_at(81 * DAY);
        cluster.world.end_fault(Ending::Power { node: first }).unwrap();
        cluster.run(20);
        cluster.assert_all_have_newest_of(3);
    }
}

#[test]
fn the_back_off_grows_and_outlasts_restarts() {
    let mut cluster = Cluster::pair();
    cluster.authority().failing = vec![ChallengeKind::TlsAlpn, ChallengeKind::Http];
    cluster.run(15);
    for (attempts, delay) in (1..).zip([MINUTE, 10 * MINUTE, 100 * MINUTE, DAY, DAY]) {
        let last = *cluster.authority().failed_validations.last().unwrap();
        cluster.world.restart(1, Duration::from_secs(2));
        cluster.run(15);
        let state = cluster.state(1);
        assert_eq!(state.failed_attempts, attempts);
        assert!((0..5).contains(&(state.next_attempt - last - delay)), "{state:?}");
        assert!(state.error.unwrap().contains("one.test: tls-alpn-01: connection refused"));
        cluster.run_at(state.next_attempt - cluster.start);
    }
    let first_hour = cluster.start + 3600;
    assert_eq!(cluster.authority().failed_validations.iter().filter(|at| **at < first_hour).count(), 5);
    cluster.authority().failing.clear();
    cluster.acme().command = Some(2);
    cluster.run(10);
    assert_eq!((cluster.issued(), cluster.state(1).error), (1, None));
}

#[test]
fn a_challenge_that_has_worked_is_tried_first_next_time() {
    let mut cluster = Cluster::pair();
    cluster.authority().failing = vec![ChallengeKind::TlsAlpn];
    cluster.run(15);
    assert_eq!((cluster.issued(), cluster.state(1).error), (1, None));
    cluster.run_at(61 * DAY);
    assert_eq!((cluster.issued(), cluster.authority().failed_validations.len()), (2, 1));
}

#[test]
fn retry_after_holds_against_a_command_and_another_authority_takes_over() {
    let retry_after = Some(Duration::from_secs(7200));
    let mut cluster = Cluster::pair();
    cluster.authority().outage =
        Some(StepError { retry_after, ..StepError::new(Cause::Unavailable, "limit") });
    cluster.run(10);
    cluster.acme().command = Some(1);
    cluster.run(1);
    assert!(cluster.state(1).next_attempt_in_s > 7100);
    cluster.acme().configure(&[NAMES], &format!("{ONE_AUTHORITY}{OTHER_AUTHORITY}"));
    cluster.run(10);
    assert_eq!(cluster.state(2).directory.as_deref(), Some("https://two.test/"));
}

#[test]
fn an_outage_of_the_authority_after_finalize_costs_no_second_certificate() {
    let mut cluster = Cluster::pair();
    cluster.run_until(|cluster| cluster.issued() == 1);
    cluster.authority().outage = Some(StepError::new(Cause::Unavailable, "timeout"));
    cluster.run(15);
    assert_eq!(cluster.state(2).error.as_deref(), Some("one.test: timeout"));
    cluster.authority().outage = None;
    cluster.run_at(2 * MINUTE);
    cluster.assert_all_have_newest_of(1);
}

#[test]
fn the_suggested_window_decides_and_an_error_of_ari_restores_the_default() {
    let mut cluster = Cluster::pair();
    let window = Some((cluster.start + 10 * DAY, cluster.start + 11 * DAY));
    cluster.authority().window = window;
    cluster.run(15);
    let day = |cluster: &mut Cluster| (cluster.state(2).next_attempt - cluster.start) / DAY;
    assert_eq!(day(&mut cluster), 10);
    cluster.authority().window = None;
    cluster.run_at(DAY);
    assert_eq!(day(&mut cluster), 60);
    cluster.authority().window = window;
    cluster.run_at(11 * DAY);
    assert_eq!(cluster.replaced(), [None, Some("order-0".to_owned())]);
    cluster.run_at(11 * DAY + 10 * MINUTE);
    assert_eq!(cluster.issued(), 2, "a window in the past causes no loop");
}

#[test]
fn a_new_name_that_fails_does_not_stop_the_renewal_of_the_others() {
    for (kept, issued) in [(NAMES, 1), ("a.example.org", 2)] {
        let mut cluster = Cluster::pair().with_certificate();
        cluster.acme().configure(&[&format!("{kept},{MISTYPED}")], ONE_AUTHORITY);
        cluster.run(20);
        assert_eq!(cluster.issued(), issued);
        cluster.run_at(61 * DAY);
        let fallback = cluster.states(1).remove(1);
        assert_eq!((fallback.names.join(","), fallback.not_after), (kept.to_owned(), cluster.newest()));
        assert!(cluster.issued() == issued + 1 && cluster.state(1).error.is_some());
    }
}

#[test]
fn an_expired_certificate_is_ordered_every_hour() {
    let mut cluster = Cluster::pair().with_certificate();
    cluster.authority().outage = Some(StepError::new(Cause::Unavailable, "no connection"));
    (86..93).for_each(|day| cluster.run_at(day * DAY));
    let state = cluster.state(1);
    assert!(state.failed_attempts > 4 && (1..=60 * MINUTE).contains(&state.next_attempt_in_s), "{state:?}");
}

#[test]
fn the_standby_renews_if_the_holder_cannot_reach_the_authority() {
    let mut cluster = Cluster::pair().with_certificate();
    cluster.authority().cut_off = Some(1);
    cluster.run_at(61 * DAY);
    assert!(cluster.issued() == 1 && cluster.state(2).error.is_some());
    cluster.run_at(61 * DAY + 2 * MINUTE);
    cluster.assert_all_have_newest_of(2);
    assert!(cluster.state(1).error.is_none());
}

#[test]
fn no_attempt_is_left_to_an_unfit_standby_and_no_step_waits_for_it() {
    let mut cluster = Cluster::new(true, ONE_AUTHORITY).with_certificate();
    cluster.world.fail_disk(2, Health::Full, Duration::from_secs(600));
    cluster.run(15);
    cluster.authority().cut_off = Some(1);
    cluster.run_at(61 * DAY);
    cluster.authority().cut_off = None;
    cluster.run_at(61 * DAY + 2 * MINUTE);
    assert_eq!((cluster.issued(), cluster.state(1).not_after), (2, cluster.newest()));
}

#[test]
fn a_standby_that_lags_because_it_cannot_reach_the_leader_only_delays_a_renewal() {
    for mutation in [None, Some(IGNORE_LAGGING_PEERS)] {
        let mut cluster = Cluster::of(Plan::calm(1, 3, false), WITH_DNS).with_certificate();
        cluster.acme().mutation = mutation;
        cluster.world.part(&[(1, 3), (3, 1)]);
        cluster.run(15);
        // Node 2 makes the second attempt, and sees node 3 as connected and fit.
        cluster.authority().cut_off = Some(1);
        cluster.run_at(61 * DAY);
        cluster.run_at(61 * DAY + 2 * MINUTE);
        let has_waited = cluster.issued() == 1;
        assert_eq!(
            has_waited,
            mutation.is_none(),
            "each step waits for node 3, except with the planted fault"
        );
        cluster.run(90);
        assert_eq!((cluster.issued(), cluster.state(1).not_after), (2, cluster.newest()));
    }
}

#[test]
fn a_pair_renews_although_the_log_of_one_node_has_stopped() {
    for node in [1, 2] {
        let mut cluster = Cluster::pair().with_certificate();
        cluster.world.fail_disk(node, Health::Full, Duration::from_secs(100));
        // A log stops at its next write.
        cluster.skip_to(61 * DAY);
        cluster.run(30);
        cluster.skip_to(76 * DAY);
        cluster.run(30);
        let holder = cluster.world.balancers().find(|node| node.holds()).unwrap().id;
        assert_eq!((cluster.issued(), cluster.state(holder).not_after), (2, cluster.newest()), "node {node}");
    }
}

#[test]
fn a_retry_after_of_the_whole_authority_holds_for_all_certificates() {
    let mut cluster = Cluster::pair().with_certificate();
    let retry_after = Some(Duration::from_secs(7200));
    cluster.authority().outage =
        Some(StepError { retry_after, ..StepError::new(Cause::Unavailable, "busy") });
    cluster.acme().command = Some(1);
    cluster.run(5);
    let requests = cluster.authority().requests;
    cluster.authority().outage = None;
    cluster.acme().configure(&[NAMES, "c.example.org"], ONE_AUTHORITY);
    cluster.run_at(100 * MINUTE);
    assert_eq!(cluster.authority().requests, requests);
    cluster.run_at(125 * MINUTE);
    assert_eq!(cluster.issued(), 3);
}

#[test]
fn staging_replaces_no_trusted_certificate_and_is_not_used_beside_another_authority() {
    let staging = format!("[[acme]]\ndirectory = '{LETS_ENCRYPT_STAGING}'\n");
    let mut cluster = Cluster::new(false, &staging).with_certificate();
    cluster.acme().configure(&[NAMES], &format!("{staging}{ONE_AUTHORITY}"));
    cluster.run(10);
    assert_eq!(cluster.state(2).directory.as_deref(), Some("https://one.test/"));
    cluster.authority().outage = Some(StepError::new(Cause::Refused, "no"));
    cluster.run_at(61 * DAY);
    assert!(cluster.state(2).error.is_some());
    cluster.acme().configure(&[NAMES], &staging);
    cluster.acme().command = Some(1);
    cluster.run_at(89 * DAY);
    assert!(cluster.issued() == 2 && cluster.state(2).lacks_authority);
}

#[test]
fn a_lost_account_is_created_again() {
    let mut cluster = Cluster::pair().with_certificate();
    cluster.authority().outage = Some(StepError::new(Cause::AccountGone, "unknown"));
    cluster.skip_to(61 * DAY);
    cluster.run(2);
    cluster.authority().outage = None;
    cluster.run(15);
    assert_eq!((cluster.issued(), cluster.authority().accounts), (2, 2));
}

#[test]
fn changes_of_the_authority_and_of_the_key_types_are_followed() {
    let mut cluster = Cluster::pair().with_certificate();
    for (keys, expected) in
        [("'ecdsa', 'rsa'", &[KeyType::Ecdsa, KeyType::Rsa][..]), ("'rsa'", &[KeyType::Rsa])]
    {
        cluster.acme().configure(&[NAMES], &format!("{OTHER_AUTHORITY}keys = [{keys}]"));
        cluster.run(20);
        let key_types: Vec<KeyType> = cluster.renewals(2).remove(0).certificates.into_keys().collect();
        assert_eq!((cluster.issued(), &key_types[..]), (3, expected));
    }
}

#[test]
fn a_removed_certificate_stays_for_a_rollback_until_it_expires() {
    let mut cluster = Cluster::pair().with_certificate();
    cluster.acme().configure(&[], ONE_AUTHORITY);
    cluster.run_at(DAY);
    cluster.acme().configure(&[NAMES], ONE_AUTHORITY);
    cluster.run(10);
    cluster.assert_all_have_newest_of(1);
    cluster.acme().configure(&[], ONE_AUTHORITY);
    cluster.run_at(91 * DAY);
    assert_eq!((cluster.issued(), cluster.renewals(2).len()), (1, 0));
}

#[test]
fn many_certificates_share_one_account_and_orders_for_one_name_take_turns() {
    let names: Vec<String> =
        (0..12).map(|at| format!("n{at}.example.org,shared{}.example.org", at % 6)).collect();
    let mut cluster = Cluster::pair();
    cluster.acme().configure(&names.iter().map(String::as_str).collect::<Vec<_>>(), ONE_AUTHORITY);
    for _ in 0..30 {
        cluster.run(1);
        let open = cluster.renewals(1).into_iter().filter(|it| it.order.is_some());
        let open: Vec<String> = open.flat_map(|it| it.names).collect();
        assert!(open.len() <= 8 && open.iter().collect::<BTreeSet<_>>().len() == open.len(), "{open:?}");
    }
    assert_eq!((cluster.issued(), cluster.authority().accounts), (12, 1));
}

#[test]
fn a_write_that_the_log_refuses_is_reported_and_the_certificate_is_obtained_anyway() {
    let mut cluster = Cluster::pair();
    cluster.acme().are_writes_refused = true;
    cluster.run(20);
    let state = cluster.state(1);
    assert!(state.is_valid() && state.replication_error.is_some(), "{state:?}");
}

#[test]
fn only_one_of_several_standbys_makes_a_delegated_attempt() {
    let mut cluster = Cluster::of(Plan::calm(1, 4, false), ONE_AUTHORITY);
    cluster.run_until(|cluster| cluster.issued() == 1);
    cluster.authority().outage = Some(StepError::new(Cause::Unavailable, "timeout"));
    cluster.run(15);
    cluster.run_at(2 * MINUTE);
    assert_eq!(cluster.state(1).failed_attempts, 2);
    cluster.authority().outage = None;
    cluster.run_at(20 * MINUTE);
    cluster.assert_all_have_newest_of(1);
}

/// `scenario` breaks no invariant, but with `mutation` the violation contains `expected`.
fn assert_found(mutation: &'static str, expected: &str, scenario: fn(&mut Cluster) -> Option<String>) {
    let violation = |mutation| {
        let mut cluster = Cluster::pair().with_certificate();
        cluster.acme().mutation = mutation;
        scenario(&mut cluster)
    };
    assert_eq!(violation(None), None);
    let violation = violation(Some(mutation)).expect("the planted fault is found");
    assert!(violation.contains(expected), "{violation}");
}

#[test]
fn a_certificate_from_a_time_without_a_quorum_outlasts_an_upgrade() {
    assert_found(FORGET_FILE, "has returned from the expiry", |cluster| {
        cluster.world.stop(2, true);
        cluster.run_at(80 * DAY);
        cluster.world.upgrade(1, Upgrade::USUAL);
        cluster.violation()
    });
}

#[test]
fn the_certificate_of_a_survivor_does_not_expire() {
    assert_found(WAIT_FOR_QUORUM, "which has expired", |cluster| {
        cluster.world.stop(1, true);
        cluster.run(5);
        cluster.skip_to(91 * DAY);
        cluster.violation()
    });
}

#[test]
fn a_survivor_renews_after_an_upgrade_in_which_its_certificate_has_expired() {
    let mut cluster = Cluster::pair();
    cluster.authority().lifetime = 42;
    cluster = cluster.with_certificate();
    cluster.world.stop(2, true);
    // The upgrade covers the last sixth of the lifetime.
    let left = cluster.state(1).left_s.unwrap().cast_unsigned();
    cluster.run(left - 8);
    cluster.world.upgrade(1, Upgrade { opens: Duration::from_secs(9), ..Upgrade::USUAL });
    cluster.run(9);
    assert_eq!(cluster.issued(), 1);
    cluster.run(11);
    assert_eq!((cluster.issued(), cluster.state(1).not_after), (2, cluster.newest()));
}

#[test]
fn nodes_that_stay_apart_each_renew_their_own_certificate() {
    let mut cluster = Cluster::pair().with_certificate();
    let links = [(1, 2), (2, 1)];
    cluster.world.part(&links);
    cluster.authority().reuses_validations = true;
    cluster.world.segment.cuts = links.into();
    cluster.run(10);
    for (day, issued) in [(80, 3), (160, 5)] {
        cluster.run_at(day * DAY);
        assert_eq!(cluster.issued(), issued);
    }
}

#[test]
fn the_next_holder_downloads_the_certificate_of_a_dead_one() {
    assert_found(DROP_ORDERS, "3 certificates", |cluster| {
        cluster.skip_to(80 * DAY);
        cluster.run_until(|cluster| cluster.issued() == 2);
        cluster.world.stop(1, true);
        cluster.run(20);
        cluster.skip_to(80 * DAY + 5 * MINUTE);
        cluster.run(20);
        // The crash has a budget for an extra certificate, but this one needs none.
        let issued = cluster.issued();
        (issued != 2).then(|| format!("{issued} certificates"))
    });
}

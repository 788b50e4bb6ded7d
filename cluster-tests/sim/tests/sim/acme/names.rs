//! Each name has a certificate, whatever happens to the other names of its service.

use std::sync::Arc;

use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::KeyType;
use cygnet_daemon::features::acme::publish::issued_certificates;
use cygnet_daemon::features::acme::record::ChallengeKind;
use cygnet_sim::features::acme::{NAMES, ONE_AUTHORITY, WITH_DNS};
use cygnet_sim::random::Random;
use cygnet_traffic::tls::CertificateIndex;

use super::{Cluster, DAY, MINUTE};

const SERVICES: u64 = 3;
/// The last one needs the DNS command.
static POOL: [&str; 7] = ["a.x.org", "b.x.org", "c.x.org", "d.x.org", "x.org", "y.org", "*.x.org"];

impl Cluster {
    /// Whether the certificates that the standby has now would serve `name` in `days`, in a service with these `names`.
    fn serves(&mut self, names: &[String], name: &str, days: i64) -> bool {
        let (id, then) = (self.world.in_charge(2).unwrap().id, self.unix() + days * DAY);
        let ledger = self.plugged().processes[&id].renewer.ledger();
        let issued = issued_certificates(ledger, |_, it| Some(PrivatePem::new(it.chain.pem.clone().into())));
        let index: CertificateIndex = issued.into_iter().map(Arc::new).collect();
        let assignments = index.assign(names, &CertificateIndex::default(), then);
        assignments
            .iter()
            .any(|it| it.names.iter().any(|known| known == name) && it.preferred.not_after >= then)
    }

    /// Skips time, and runs until nothing is due.
    fn settle_after(&mut self, seconds: i64) {
        let elapsed = self.unix() - self.start;
        self.skip_to(elapsed + seconds);
        for _ in 0..600 {
            self.run(2);
            if self.states(1).iter().all(|state| state.next_attempt_in_s > 0) {
                return self.run(1);
            }
        }
        panic!("the orders do not end: {:?}", self.states(1));
    }
}

/// The services, and the names of each.
struct Layout {
    services: Vec<Vec<String>>,
    pool: &'static [&'static str],
}

impl Layout {
    /// Adds, moves, shares or removes a name, or merges two services.
    fn change(&mut self, random: &mut Random) {
        let name = (*random.pick(self.pool).unwrap()).to_owned();
        let [one, other] = [(); 2].map(|()| usize::try_from(random.below(SERVICES)).unwrap());
        let added = match random.below(6) {
            0 => std::mem::take(&mut self.services[other]),
            1 => vec![name],
            kind => {
                for names in &mut self.services {
                    names.retain(|known| *known != name);
                }
                if kind == 2 { Vec::new() } else { vec![name] }
            }
        };
        self.services[one].extend(added);
        self.services[one].sort();
        self.services[one].dedup();
    }

    fn apply(&self, cluster: &mut Cluster, authorities: &str) {
        let lists: Vec<String> =
            self.services.iter().filter(|it| !it.is_empty()).map(|it| it.join(",")).collect();
        cluster.acme().configure(&lists.iter().map(String::as_str).collect::<Vec<_>>(), authorities);
        cluster.acme().unwatch();
    }

    /// Each name of each service, and whether its certificates last for `days`.
    fn served(&self, cluster: &mut Cluster, days: i64) -> Vec<(String, bool)> {
        let all = self.services.iter().flat_map(|names| names.iter().map(move |name| (names, name)));
        all.map(|(names, name)| (name.clone(), cluster.serves(names, name, days))).collect()
    }
}

#[test]
fn a_name_that_has_a_certificate_or_can_be_validated_is_never_without_one() {
    for seed in 0..7 {
        let mut random = Random::new(seed);
        let (has_dns, has_both_keys) = (seed % 2 == 0, seed % 3 == 0);
        let keys = if has_both_keys { "keys = ['ecdsa', 'rsa']\n" } else { "" };
        let authorities = format!("{}{keys}", if has_dns { WITH_DNS } else { ONE_AUTHORITY });
        let pool = &POOL[..POOL.len() - usize::from(!has_dns)];
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let mut layout = Layout { services: vec![owned(&pool[..4]), owned(&pool[4..6]), Vec::new()], pool };
        let mut cluster = Cluster::new(false, &authorities);
        for round in 0..8 {
            let before = if round == 0 { Vec::new() } else { layout.served(&mut cluster, 0) };
            for _ in 0..random.below(4) {
                layout.change(&mut random);
            }
            layout.apply(&mut cluster, &authorities);
            let authority = cluster.authority();
            let name = (*random.pick(pool).unwrap()).to_owned();
            match random.below(6) {
                0 | 1 => _ = authority.dead.insert(name),
                2 => _ = authority.forbidden.insert(name, random.per_mille(500)),
                3 if has_both_keys => {
                    authority.refused_key = random.pick(&[KeyType::Ecdsa, KeyType::Rsa]).copied();
                }
                _ => _ = (authority.dead.pop_first(), authority.forbidden.pop_last()),
            }
            let refused: Vec<String> =
                authority.dead.iter().chain(authority.forbidden.keys()).cloned().collect();
            let context = format!("seed {seed}, round {round}: {:?} without {refused:?}", layout.services);
            for (name, is_served) in if round == 0 { Vec::new() } else { layout.served(&mut cluster, 0) } {
                assert!(is_served || !before.contains(&(name.clone(), true)), "{name} is lost, {context}");
            }
            // A name may be in three certificates, which then take three days for an attempt.
            for delay in [0, 3 * DAY + MINUTE, 3 * DAY + MINUTE] {
                cluster.settle_after(delay);
            }
            for (name, is_served) in layout.served(&mut cluster, 20) {
                assert!(is_served || refused.contains(&name), "{name} is not renewed, {context}");
            }
            cluster.settle_after(random.between(5, 19).cast_signed() * DAY);
        }
    }
}

#[test]
fn a_lost_name_ends_no_other_and_is_retried_within_the_limits_of_lets_encrypt() {
    let names: Vec<String> = NAMES.split(',').map(str::to_owned).collect();
    let mut cluster = Cluster::pair().with_certificate();
    cluster.authority().dead.insert(names[1].clone());
    while cluster.unix() < cluster.start + 130 * DAY {
        let wait = cluster.states(1).iter().map(|state| state.next_attempt_in_s).min().unwrap();
        cluster.settle_after(wait);
        assert!(cluster.serves(&names, &names[0], 29));
    }
    let (failures, last_month) = (cluster.authority().failed_validations.clone(), cluster.unix() - 30 * DAY);
    assert!(failures.windows(6).all(|six| six[5] - six[0] >= 60 * MINUTE), "five in an hour");
    assert!((29..=31).contains(&failures.iter().filter(|at| **at > last_month).count()), "one a day");
    assert_eq!(cluster.issued(), 3);
    cluster.authority().dead.clear();
    cluster.settle_after(DAY);
    assert!(cluster.serves(&names, &names[1], 0) && cluster.states(1).len() == 1);
}

#[test]
fn each_name_gets_a_challenge_that_suits_it() {
    use ChallengeKind::{Dns, Http, TlsAlpn};
    // The names of a certificate, those outside of the own zone, the challenges that fail, and the failed validations.
    for (names, foreign, failing, failures) in [
        ("*.x.org,x.org,y.org,z.org", &["y.org", "z.org"][..], &[][..], 0),
        ("*.x.org,y.org", &["y.org"], &[TlsAlpn], 1),
        ("y.org", &["y.org"], &[], 0),
        ("y.org", &[], &[Dns], 1),
        ("x.org", &[], &[TlsAlpn, Http], 0),
    ] {
        let mut cluster = Cluster::new(false, WITH_DNS);
        cluster.acme().configure(&[names], WITH_DNS);
        cluster.authority().foreign.extend(foreign.iter().map(ToString::to_string));
        cluster.authority().failing = failing.to_vec();
        cluster.run(40);
        assert_eq!((cluster.issued(), cluster.state(1).error), (1, None), "{names}");
        let orders = cluster.authority().orders.len();
        cluster.run_at(61 * DAY);
        assert_eq!((cluster.issued(), cluster.authority().orders.len()), (2, orders + 1), "{names}");
        assert_eq!(cluster.authority().failed_validations.len(), failures, "{names}");
        assert!(cluster.authority().dns.is_empty());
    }
}

#[test]
fn the_names_beside_a_wildcard_get_a_certificate_while_dns_fails() {
    let names = ["*.x.org", "x.org"].map(str::to_owned);
    let mut cluster = Cluster::new(false, WITH_DNS);
    cluster.acme().configure(&[&names.join(",")], WITH_DNS);
    cluster.acme().unwatch();
    cluster.authority().foreign.extend(names.clone());
    cluster.run(50);
    assert!(cluster.serves(&names, "x.org", 80) && !cluster.serves(&names, "*.x.org", 0));
}

#[test]
fn three_challenges_take_turns_within_the_limits_of_lets_encrypt() {
    let mut cluster = Cluster::new(false, WITH_DNS);
    cluster.acme().unwatch();
    cluster.authority().failing = vec![ChallengeKind::Dns, ChallengeKind::TlsAlpn];
    for delay in [0, MINUTE, 10 * MINUTE] {
        cluster.settle_after(delay);
    }
    let names: Vec<String> = NAMES.split(',').map(str::to_owned).collect();
    assert!(names.iter().all(|name| cluster.serves(&names, name, 80)));
}

//! Selects the troubled, busiest or matching services of a large configuration, and counts the rest. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;

use cygnet_traffic::health::Health;

use crate::reporting::status::Status;
use crate::types::facts::{ServiceFacts, TrafficFaults};
use crate::types::findings::{Condition, Verdict};
use crate::types::stats::{
    CertificateStats, Matches, Order, Selection, ServerStats, ServiceState, ServiceStats, Stats, StatsQuery,
};

/// Maximum number of servers of a selected service, except for the one in focus.
const SERVERS_LISTED: usize = 16;
/// Maximum length of the other lists in the status of a selection.
const ENTRIES_MAX: usize = 200;
/// The states of a service, the worst first.
const STATES: [&str; 3] = ["down", "degraded", "up"];

/// The statistics and the status at one moment, from which many requests select.
pub(super) struct Catalog {
    /// Both lack the lists that the fields below have.
    stats: Stats,
    status: Status,
    entries: Vec<Entry>,
    certificates: Vec<CertificateStats>,
    conditions: Vec<Condition>,
    service_states: BTreeMap<String, usize>,
    server_states: BTreeMap<String, usize>,
}

struct Entry {
    /// Without its servers.
    service: ServiceStats,
    /// Those in trouble first.
    servers: Vec<ServerStats>,
    facts: ServiceFacts,
    /// The position in [`STATES`].
    state: usize,
    has_trouble: bool,
}

impl Catalog {
    pub(super) fn new(mut stats: Stats, mut status: Status) -> Self {
        let mut facts: HashMap<String, ServiceFacts> =
            take(&mut status.facts.services).into_iter().map(|it| (it.name.clone(), it)).collect();
        let verdicts = status.service_verdicts();
        let entry = |mut service: ServiceStats| {
            let facts = facts.remove(&service.name)?;
            let verdict = verdicts.of(&facts.name, &facts.leads_to);
            let applies = [
                service.state == ServiceState::Down || verdict == Verdict::Down,
                service.state == ServiceState::Degraded || verdict == Verdict::Degraded,
            ];
            let state = applies.iter().position(|it| *it).unwrap_or(applies.len());
            let mut servers = take(&mut service.servers);
            servers.sort_by_key(|server| !server_has_trouble(server));
            let has_trouble = applies.contains(&true) || servers.first().is_some_and(server_has_trouble);
            Some(Entry { facts, service, servers, state, has_trouble })
        };
        let entries: Vec<Entry> = take(&mut stats.services).into_iter().filter_map(entry).collect();
        let mut certificates = take(&mut stats.certificates);
        certificates.sort_by_key(|certificate| !certificate_has_trouble(certificate, stats.unix_ms));
        status.reasons.truncate(ENTRIES_MAX);
        status.facts.names.truncate(ENTRIES_MAX);
        status.facts.acme.truncate(ENTRIES_MAX);
        status.facts.certificate_flaws.truncate(ENTRIES_MAX);
        status.facts.faults = TrafficFaults::default();
        Self {
            service_states: count(entries.iter().map(|entry| STATES[entry.state])),
            server_states: count(entries.iter().flat_map(|entry| &entry.servers).map(server_state)),
            conditions: take(&mut status.conditions),
            stats,
            status,
            entries,
            certificates,
        }
    }

    /// The statistics and the status with at most `limit` services and certificates.
    pub(super) fn select(&self, query: &StatsQuery, limit: usize, unix_ms: u64) -> (Stats, Status) {
        let search = Search::new(query.search.as_deref().unwrap_or_default());
        let focus = query.focus();
        let (mut entries, services) = self.find_services(query, &search);
        entries.truncate(limit);
        let (mut certificates, certificate_matches) = self.find_certificates(query, &search);
        certificates.truncate(limit);
        let service = |entry: &&Entry| {
            let mut servers: Vec<&ServerStats> = entry.servers.iter().collect();
            if focus != Some(&*entry.service.name) && servers.len() > SERVERS_LISTED {
                servers.sort_by_cached_key(|server| !search.matches_server(entry, server));
                servers.truncate(SERVERS_LISTED);
            }
            ServiceStats {
                servers_omitted: entry.servers.len() - servers.len(),
                servers: servers.into_iter().cloned().collect(),
                ..entry.service.clone()
            }
        };
        let selection = Selection {
            age_ms: unix_ms.saturating_sub(self.stats.unix_ms),
            services,
            certificates: certificate_matches,
            service_states: self.service_states.clone(),
            server_states: self.server_states.clone(),
        };
        let stats = Stats {
            services: entries.iter().map(service).collect(),
            certificates: certificates.into_iter().cloned().collect(),
            selection: Some(selection),
            ..self.stats.clone()
        };
        (stats, self.status_of(&entries))
    }

    fn find_services(&self, query: &StatsQuery, search: &Search) -> (Vec<&Entry>, Matches) {
        let mut found: Vec<&Entry> = match query.focus() {
            Some(name) => {
                let own = self.entries.iter().filter(|entry| entry.service.name == name);
                own.chain(self.entries.iter().filter(|it| it.service.leads_to.iter().any(|to| to == name)))
                    .collect()
            }
            None => {
                let wanted = |entry: &&Entry| (entry.has_trouble || !query.trouble) && search.matches(entry);
                self.entries.iter().filter(wanted).collect()
            }
        };
        if query.focus().is_none() {
            let rank = |entry: &Entry| (!search.is_name_of(entry), entry.state, !entry.has_trouble);
            found.sort_by(|one, other| {
                let by_figure = || match query.sort {
                    Order::Name => one.service.name.cmp(&other.service.name),
                    order => figure(other, order).total_cmp(&figure(one, order)),
                };
                rank(one).cmp(&rank(other)).then_with(by_figure)
            });
        }
        let trouble = self.entries.iter().filter(|entry| entry.has_trouble).count();
        let matches = Matches { all: self.entries.len(), trouble, found: found.len() };
        (found, matches)
    }

    fn find_certificates(&self, query: &StatsQuery, search: &Search) -> (Vec<&CertificateStats>, Matches) {
        let trouble = self.certificates.partition_point(|it| certificate_has_trouble(it, self.stats.unix_ms));
        let candidates = if query.trouble { &self.certificates[..trouble] } else { &self.certificates[..] };
        let wanted = |certificate: &&CertificateStats| match query.focus() {
            Some(name) => certificate.services.iter().any(|service| service == name),
            None => search.is_in(certificate.services.iter().chain([&certificate.name]).map(String::as_str)),
        };
        let found: Vec<&CertificateStats> = candidates.iter().filter(wanted).collect();
        let matches = Matches { all: self.certificates.len(), trouble, found: found.len() };
        (found, matches)
    }

    /// The verdict and the incidents of the whole cluster, with the details of these services.
    fn status_of(&self, entries: &[&Entry]) -> Status {
        let names: HashSet<&str> = entries.iter().map(|entry| &*entry.service.name).collect();
        let of_services = (self.conditions.iter())
            .filter(|it| it.about().service().is_some_and(|name| names.contains(name)));
        let others = self.conditions.iter().filter(|it| it.about().service().is_none());
        let mut status = self.status.clone();
        status.conditions = others.take(ENTRIES_MAX).chain(of_services).cloned().collect();
        status.facts.services = entries.iter().map(|entry| entry.facts.clone()).collect();
        status
    }
}

impl Entry {
    fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        let ServiceStats { name, names, listen, .. } = &self.service;
        [name].into_iter().chain(names).chain(listen).map(String::as_str)
    }
}

/// Words that must all occur, in any letter case.
struct Search(Vec<String>);

impl Search {
    /// Further words are ignored, because each costs a pass over all servers.
    const WORDS_MAX: usize = 8;

    fn new(text: &str) -> Self {
        Self(text.split_whitespace().take(Self::WORDS_MAX).map(str::to_owned).collect())
    }

    fn is_in<'t>(&self, texts: impl Iterator<Item = &'t str> + Clone) -> bool {
        let contains = |text: &str, word: &str| {
            text.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.0.iter().all(|word| texts.clone().any(|text| contains(text, word)))
    }

    /// A whole name ranks first, because it may be a part of thousands of others.
    fn is_name_of(&self, entry: &Entry) -> bool {
        matches!(&self.0[..], [word] if entry.service.name.eq_ignore_ascii_case(word))
    }

    fn matches(&self, entry: &Entry) -> bool {
        self.is_in(entry.texts()) || entry.servers.iter().any(|server| self.matches_server(entry, server))
    }

    fn matches_server(&self, entry: &Entry, server: &ServerStats) -> bool {
        let own = [&*server.name, &*server.address, server_state(server)];
        self.is_in(entry.texts().chain(own).chain(server.host.as_deref()))
    }
}

fn figure(entry: &Entry, order: Order) -> f64 {
    let figures = &entry.service.figures;
    match order {
        Order::Total | Order::Name => figures.total as f64,
        Order::Rate => figures.rate.into(),
        Order::Connections => figures.connections as f64,
        Order::Errors => figures.error_rate.into(),
        Order::Latency => figures.latency_ms.unwrap_or_default().into(),
    }
}

/// The state that the page shows: `serverState` in `states.js`.
fn server_state(server: &ServerStats) -> &'static str {
    match server.state {
        state if !matches!(state, Health::Up | Health::Unchecked) => state.word(),
        _ if !server.down_from.is_empty() => "partly-down",
        _ if server.backup => "backup",
        _ if !server.usable => "blacklisted",
        state => state.word(),
    }
}

fn server_has_trouble(server: &ServerStats) -> bool {
    match server.state {
        Health::Up | Health::Unchecked => !server.down_from.is_empty() || !(server.backup || server.usable),
        Health::OtherRole | Health::Drained => false,
        Health::Full | Health::Starting | Health::SecondPrimary | Health::Down => true,
    }
}

fn certificate_has_trouble(certificate: &CertificateStats, unix_ms: u64) -> bool {
    let is_valid =
        certificate.expires_unix_ms.is_some_and(|end| u64::try_from(end).is_ok_and(|end| end >= unix_ms));
    !is_valid || certificate.expires_soon || certificate.error.is_some()
}

fn count(words: impl Iterator<Item = &'static str>) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    words.for_each(|word| *counts.entry(word).or_default() += 1);
    counts.into_iter().map(|(word, count)| (word.to_owned(), count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::facts::Facts;
    use crate::types::stats::Figures;

    /// Service `sN` has N requests and 20 servers. The last server of `s7` is down.
    fn catalog() -> Catalog {
        let server = |n: u64, at: u64| ServerStats {
            address: format!("10.{n}.0.{at}:80"),
            state: if (n, at) == (7, 19) { Health::Down } else { Health::Up },
            usable: true,
            ..ServerStats::default()
        };
        let service = |n| ServiceStats {
            name: format!("s{n}"),
            figures: Figures { total: n, ..Figures::default() },
            servers: (0..20).map(|at| server(n, at)).collect(),
            ..ServiceStats::default()
        };
        let of_status = |n| ServiceFacts { name: format!("s{n}"), ..facts().services.remove(0) };
        let status = Status::of(Facts { services: (0..100).map(of_status).collect(), ..facts() });
        Catalog::new(Stats { services: (0..100).map(service).collect(), ..Stats::default() }, status)
    }

    fn names(stats: &Stats) -> Vec<&str> {
        stats.services.iter().map(|service| &*service.name).collect()
    }

    #[test]
    fn trouble_and_the_busiest_are_listed_and_the_rest_is_counted() {
        let (stats, status) = catalog().select(&StatsQuery::default(), 3, 0);
        assert_eq!((names(&stats), status.facts.services.len()), (vec!["s7", "s99", "s98"], 3));
        assert_eq!(
            (stats.services[0].servers[0].state, stats.services[0].servers_omitted),
            (Health::Down, 4)
        );
        let selection = stats.selection.unwrap();
        assert_eq!(selection.services, Matches { all: 100, trouble: 1, found: 100 });
        assert_eq!((selection.server_states["down"], selection.server_states["up"]), (1, 1999));
    }

    #[test]
    fn any_service_and_server_can_be_found() {
        let catalog = catalog();
        let select = |query: StatsQuery| catalog.select(&query, 2, 0).0;
        let search = |text: &str| select(StatsQuery { search: Some(text.into()), ..StatsQuery::default() });
        assert_eq!(names(&search("S1")), ["s1", "s19"]);
        assert_eq!(search("10.42.0.18:").services[0].servers[0].address, "10.42.0.18:80");
        let whole = select(StatsQuery { focus: Some("s3".into()), ..StatsQuery::default() });
        assert_eq!((names(&whole), whole.services[0].servers.len()), (vec!["s3"], 20));
    }
}

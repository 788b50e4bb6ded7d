//! A stub resolver with the same results as the C library: `/etc/hosts` first, then the name servers in order.
//!
//! `getaddrinfo` itself has no time to live, no SRV records, and no way to keep queries off a virtual address.
//! Resolver libraries choose name servers by speed and have search rules of their own, so only the wire format is
//! taken from one.

mod exchange;
mod hosts;
mod resolv_conf;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cygnet_base::resolved::{ResolvedAddress, ResolvedAddresses};
use cygnet_config::model::{AddressFamily, Dns};
use cygnet_ha::state::names::ADDRESSES_PER_NAME_MAX;
use futures_util::future::join_all;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};

use exchange::NameServer;
use hosts::Hosts;
use resolv_conf::ResolvConf;

/// How many targets of SRV records are looked up at once.
const CONCURRENT_TARGETS_MAX: usize = 8;
/// The longest chain of CNAME records.
const ALIASES_MAX: usize = 16;

/// The source address towards an address; `None`: there is no route.
pub(super) type SourceOf = Box<dyn Fn(IpAddr) -> Option<IpAddr> + Send + Sync>;

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Sorted, so that all nodes number them alike; those of `/etc/hosts` in the order of the file.
    pub resolved: Vec<ResolvedAddress>,
    pub ttl: Duration,
    /// True if the addresses are from this node's `/etc/hosts`.
    pub is_own: bool,
}

/// Why a lookup has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupFailure {
    /// NXDOMAIN.
    NoName(String),
    /// The name has no records of the type.
    NoData(String),
    /// No name server could resolve the name, and the last one responded with SERVFAIL.
    ServFail(String),
    /// No name server responded, or all refused.
    NoResponse(String),
}

impl LookupFailure {
    /// Whether the name may exist nevertheless.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::ServFail(_) | Self::NoResponse(_))
    }

    pub(super) fn reason(self) -> String {
        let (Self::NoName(reason) | Self::NoData(reason) | Self::ServFail(reason) | Self::NoResponse(reason)) =
            self;
        reason
    }
}

/// The settings of the system and of `[dns]`, as they were when it was created.
pub(super) struct Resolver {
    conf: ResolvConf,
    hosts: Hosts,
    family: AddressFamily,
    source: SourceOf,
}

impl Resolver {
    pub(super) fn new(dns: &Dns, source: SourceOf) -> Self {
        let mut conf = ResolvConf::of_system();
        if !dns.nameservers.is_empty() {
            conf.nameservers.clone_from(&dns.nameservers);
        }
        Self { conf, hosts: Hosts::of_system(), family: dns.family, source }
    }

    /// How long it takes until the last name server is queried, if the others are silent.
    pub(super) fn failover_time(&self) -> Duration {
        self.conf.nameservers.iter().skip(1).map(|_| self.conf.timeout).sum()
    }

    /// Resolves a name; one that begins with `_` has SRV records. `before` has its current addresses.
    pub(super) async fn resolve(
        &self,
        name: &str,
        before: &ResolvedAddresses,
        timeout: Duration,
    ) -> Result<Found, LookupFailure> {
        self.resolve_in(self.family, name, before, timeout).await
    }

    /// Like [`Self::resolve`], whatever family the configuration has.
    pub(super) async fn resolve_in(
        &self,
        family: AddressFamily,
        name: &str,
        before: &ResolvedAddresses,
        timeout: Duration,
    ) -> Result<Found, LookupFailure> {
        let lookup = Lookup { resolver: self, family, start: AtomicUsize::new(0) };
        let found = async {
            if name.starts_with('_') {
                return lookup.resolve_srv(name, before).await;
            }
            lookup.resolve_host(name, &self.conf.candidates(name)).await
        };
        tokio::time::timeout(timeout, found).await.unwrap_or_else(|_| {
            let servers: Vec<String> = self.conf.nameservers.iter().map(|at| at.ip().to_string()).collect();
            Err(LookupFailure::NoResponse(format!(
                "no response from {} within {timeout:?}",
                servers.join(", ")
            )))
        })
    }

    pub(super) fn source_towards(&self, address: IpAddr) -> Option<IpAddr> {
        (self.source)(address)
    }

    pub(super) fn is_in_hosts_file(&self, name: &str) -> bool {
        !self.hosts.addresses(name).is_empty()
    }

    /// The types of address records, the preferred one first.
    fn record_types(family: AddressFamily) -> &'static [RecordType] {
        match family {
            AddressFamily::PreferIpv4 => &[RecordType::A, RecordType::AAAA],
            AddressFamily::PreferIpv6 => &[RecordType::AAAA, RecordType::A],
            AddressFamily::Ipv4 => &[RecordType::A],
            AddressFamily::Ipv6 => &[RecordType::AAAA],
        }
    }

    fn has_route(&self, found: &Found) -> bool {
        found.resolved.iter().any(|entry| (self.source)(entry.address).is_some())
    }

    pub(super) fn look_up_hosts_file(&self, family: AddressFamily, name: &str) -> Option<Found> {
        let of_type = |kind: &RecordType| {
            let addresses = self.hosts.addresses(name).iter().copied();
            let fitting = addresses.filter(|address| address.is_ipv4() == (*kind == RecordType::A));
            Found {
                resolved: fitting.map(ResolvedAddress::from).collect(),
                ttl: Duration::ZERO,
                is_own: true,
            }
        };
        let families =
            Self::record_types(family).iter().map(of_type).filter(|found| !found.resolved.is_empty());
        families.min_by_key(|found| !self.has_route(found))
    }

    /// The response of one name server, whatever its code.
    pub(super) async fn ask(&self, address: SocketAddr, query: &Query) -> io::Result<Message> {
        self.name_server(address).exchange(query, &self.conf).await
    }

    pub(super) fn name_server(&self, address: SocketAddr) -> NameServer {
        // A link-local source needs its interface, which the kernel takes from the server's address.
        let is_scoped = matches!(address, SocketAddr::V6(address) if address.scope_id() != 0);
        NameServer { address, source: if is_scoped { None } else { (self.source)(address.ip()) } }
    }
}

/// The lookup of one name, which may take many queries.
struct Lookup<'r> {
    resolver: &'r Resolver,
    family: AddressFamily,
    /// The index of the first name server to query, so that one that has timed out does not delay further queries.
    start: AtomicUsize,
}

impl Lookup<'_> {
    /// The addresses of `name` in `/etc/hosts`, or else those of the first candidate that has any.
    async fn resolve_host(&self, name: &str, candidates: &[String]) -> Result<Found, LookupFailure> {
        if let Some(found) = self.resolver.look_up_hosts_file(self.family, name) {
            return Ok(found);
        }
        let (mut failure, mut is_searching) = (None::<LookupFailure>, true);
        for candidate in candidates {
            let is_searched = candidate != name;
            if is_searched && !is_searching {
                continue;
            }
            let failed = match self.addresses(candidate).await {
                Ok(found) => return Ok(found),
                Err(failed) => failed,
            };
            // The C library goes on to the next search domain after SERVFAIL, but not after a timeout or a refusal.
            is_searching &= !(is_searched && matches!(failed, LookupFailure::NoResponse(_)));
            failure = failure.filter(LookupFailure::is_temporary).or(Some(failed));
        }
        Err(failure.unwrap_or_else(|| LookupFailure::NoName("there is no name to query".to_owned())))
    }

    /// The addresses of one family: of the preferred one, unless it has none or only the other one has a route.
    async fn addresses(&self, name: &str) -> Result<Found, LookupFailure> {
        let mut result = Err(LookupFailure::NoData(String::new()));
        for kind in Resolver::record_types(self.family) {
            let found = self.query_records(name, *kind).await.map(|(records, ttl)| {
                let addresses = records.iter().filter_map(RData::ip_addr);
                Found { resolved: sorted(addresses.map(ResolvedAddress::from).collect()), ttl, is_own: false }
            });
            match found {
                Ok(found) if self.resolver.has_route(&found) => return Ok(found),
                _ if result.is_ok() => {}
                Ok(_) | Err(LookupFailure::NoData(_)) => result = found,
                // A lost response must not move the servers to the other family.
                Err(_) => return found,
            }
        }
        result
    }

    /// The targets of SRV records, with one address each.
    async fn resolve_srv(&self, name: &str, before: &ResolvedAddresses) -> Result<Found, LookupFailure> {
        let (records, ttl) = self.query_records(name, RecordType::SRV).await?;
        let records = records.iter().filter_map(|record| match record {
            // The root stands for "there is no such service" (RFC 2782).
            RData::SRV(srv) if !srv.target.is_root() => Some(srv),
            _ => None,
        });
        let records: Vec<&SRV> = records.collect();
        if records.len() > ADDRESSES_PER_NAME_MAX {
            let reason =
                format!("it has {} SRV records, and {ADDRESSES_PER_NAME_MAX} is the limit", records.len());
            return Err(LookupFailure::NoData(reason));
        }
        let mut all = Found { resolved: Vec::new(), ttl, is_own: true };
        for some in records.chunks(CONCURRENT_TARGETS_MAX) {
            for result in join_all(some.iter().map(|srv| self.resolve_srv_target(srv, before))).await {
                match result {
                    Ok(Found { resolved, ttl, is_own }) => {
                        all.resolved.extend(resolved);
                        (all.ttl, all.is_own) = (all.ttl.min(ttl), all.is_own && is_own);
                    }
                    // The target may still be there, so the list would be incomplete.
                    Err(failure) if failure.is_temporary() => return Err(failure),
                    Err(_) => {}
                }
            }
        }
        Ok(Found { resolved: sorted(all.resolved), ..all })
    }

    /// Resolves the target of an SRV record to one address, keeping the current one while it is still listed.
    async fn resolve_srv_target(
        &self,
        srv: &SRV,
        before: &ResolvedAddresses,
    ) -> Result<Found, LookupFailure> {
        let target = srv.target.to_lowercase().to_ascii().trim_end_matches('.').to_owned();
        let found = self.resolve_host(&target, std::slice::from_ref(&target)).await?;
        let is_new =
            |entry: &&ResolvedAddress| before.iter().all(|(_, known)| known.address != entry.address);
        let entry = found.resolved.iter().min_by_key(is_new).map(|entry| ResolvedAddress {
            priority: srv.priority,
            address: entry.address,
            port: srv.port,
            weight: srv.weight,
            target: Some(target.into()),
        });
        Ok(Found { resolved: entry.into_iter().collect(), ..found })
    }

    /// The records at the end of a name's aliases, and the shortest time to live on the way.
    async fn query_records(
        &self,
        name: &str,
        kind: RecordType,
    ) -> Result<(Vec<RData>, Duration), LookupFailure> {
        let mut owner =
            Name::from_ascii(format!("{name}.")).map_err(|error| LookupFailure::NoName(error.to_string()))?;
        let (mut response, mut server) = self.query(&owner, kind).await?;
        let mut ttl = u32::MAX;
        for _ in 0..=ALIASES_MAX {
            let owned = || response.answers.iter().filter(|record| record.name == owner);
            ttl = owned().map(|record| record.ttl).fold(ttl, u32::min);
            let wanted = owned().filter(|record| record.record_type() == kind);
            let records: Vec<RData> = wanted.map(|record| record.data.clone()).collect();
            if !records.is_empty() {
                return Ok((records, Duration::from_secs(ttl.into())));
            }
            let alias = owned().find_map(|record| match &record.data {
                RData::CNAME(alias) => Some(alias.0.clone()),
                _ => None,
            });
            let Some(alias) = alias else { break };
            owner = alias;
            // A server without recursion ends the chain at the border of its zone.
            if !response.metadata.recursion_available
                && response.answers.iter().all(|record| record.name != owner)
            {
                (response, server) = self.query(&owner, kind).await?;
            }
        }
        Err(LookupFailure::NoData(format!("it has no addresses, says {server}")))
    }

    /// The first valid response of the name servers, in their order. NXDOMAIN is valid, and so final.
    async fn query(&self, name: &Name, kind: RecordType) -> Result<(Message, IpAddr), LookupFailure> {
        let (query, conf) = (Query::query(name.clone(), kind), &self.resolver.conf);
        let (mut reasons, mut is_servfail) = (Vec::new(), false);
        let servers =
            conf.nameservers.iter().copied().enumerate().cycle().skip(self.start.load(Ordering::Relaxed));
        for (position, address) in servers.take(conf.nameservers.len() * usize::from(conf.attempts)) {
            let server = address.ip();
            let reason = match self.resolver.name_server(address).exchange(&query, conf).await {
                Ok(response) if response.metadata.response_code == ResponseCode::NXDomain => {
                    return Err(LookupFailure::NoName(format!("it does not exist, says {server}")));
                }
                Ok(response) if is_server_error(&response) => {
                    is_servfail = response.metadata.response_code == ResponseCode::ServFail;
                    response.metadata.response_code.to_string()
                }
                Ok(response) if is_lame(&response) => "no recursion".to_owned(),
                Ok(response) => match response.metadata.response_code {
                    ResponseCode::NoError => return Ok((response, server)),
                    code => return Err(LookupFailure::NoResponse(format!("{server}: {code}"))),
                },
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    self.start.store(position + 1, Ordering::Relaxed);
                    format!("no response within {:?}", conf.timeout)
                }
                Err(error) => error.to_string(),
            };
            reasons.push(format!("{server}: {reason}"));
        }
        let reason = reasons[..conf.nameservers.len()].join("; ");
        Err(if is_servfail { LookupFailure::ServFail(reason) } else { LookupFailure::NoResponse(reason) })
    }
}

/// The errors after which the C library queries the next name server.
fn is_server_error(response: &Message) -> bool {
    matches!(
        response.metadata.response_code,
        ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused
    )
}

/// An empty response of a server that neither has the zone nor offers recursion.
fn is_lame(response: &Message) -> bool {
    let Message { metadata, answers, additionals, .. } = response;
    metadata.response_code == ResponseCode::NoError
        && answers.is_empty()
        && additionals.is_empty()
        && !metadata.authoritative
        && !metadata.recursion_available
}

fn sorted(mut resolved: Vec<ResolvedAddress>) -> Vec<ResolvedAddress> {
    resolved.sort();
    resolved.dedup();
    resolved
}

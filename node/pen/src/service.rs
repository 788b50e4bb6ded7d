//! Translates Pen's state: for the data path ([`Pen::service`], [`Pen::config`]), and to a cluster file for
//! users who migrate to `cygnet` ([`Pen::to_config`]).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use cygnet_config::model::{
    Acl, AclEntry, AclMatch, Algorithm, ClusterConfig, Endpoint, Forwarded, Http, Quirks, Server, Service,
    TlsListen, TlsVersion,
};

use super::model::{ACLS, Host, Pen, ServerId, Slot};

/// The name of the only service.
pub const SERVICE: &str = "pen";
/// The name of the access list that denies all clients. Servers get it if Pen would refuse every client
/// because of their list or limit.
pub const DENY_ALL: &str = "nobody";
/// Default ciphers of TLS 1.2 and older: the library's own choice, as in Pen.
const CIPHERS_DEFAULT: &str = "DEFAULT";

/// The result of [`Pen::to_config`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// The settings that a cluster file can express.
    pub config: ClusterConfig,
    /// The settings that it cannot express, or not exactly: one sentence each.
    pub untranslated: Vec<String>,
}

impl Pen {
    /// The whole configuration for the data path.
    #[must_use]
    pub fn config(&self) -> ClusterConfig {
        ClusterConfig {
            vips: Vec::new(),
            services: vec![self.service()],
            acls: self.access_lists(),
            ..ClusterConfig::default()
        }
    }

    /// The service, with Pen's exact order of selection. Its servers are named by their numbers
    /// ([`ServerId`]), in the order of the slots. Empty slots are included with the unused address 0.0.0.0:0,
    /// because `hash` counts them.
    #[must_use]
    pub fn service(&self) -> Service {
        let mut service = self.service_without_servers();
        service.servers = self.servers.iter().enumerate().map(|(n, slot)| self.server(n, slot)).collect();
        service
    }

    fn service_without_servers(&self) -> Service {
        let seconds = |value: i32| Duration::from_secs(u64::try_from(value).unwrap_or(0));
        let mut service = Service::new(SERVICE);
        service.transport = self.transport;
        service.listen = self.listen.iter().cloned().collect();
        service.algorithm = Algorithm::Pen(self.rules);
        service.quirks = Quirks::PEN;
        service.sticky = Some(if self.tracking > 0 { seconds(self.tracking) } else { Duration::MAX });
        service.stubborn = self.stubborn;
        service.emergency =
            self.emergency.as_ref().map(|slot| Box::new(self.named(ServerId::Emergency, slot)));
        service.abuse = self.abuse.as_ref().map(|slot| Box::new(self.named(ServerId::Abuse, slot)));
        service.clients = self.list_name(i32::try_from(self.client_acl).unwrap_or(0));
        // With 0, no connect would succeed.
        service.connect_timeout = seconds(self.timeout.max(1));
        service.blacklist = seconds(self.blacklist);
        service.idle_timeout = (self.idle_timeout > 0).then(|| seconds(self.idle_timeout));
        service.fast_close = self.fast_close;
        service.keepalive = self.keepalive;
        service.keepalive_time = None;
        // An unspecified address is the only way to unset `source`.
        service.source = self.source.filter(|source| !source.is_unspecified());
        // `source` takes precedence, even if it is unspecified.
        service.transparent = self.transparent && self.source.is_none();
        service.dummy = self.dummy;
        service.idlers = u32::try_from(self.idlers).unwrap_or(0);
        service.http =
            self.http.then(|| Http { forwarded: Forwarded::IfAbsent, lenient: true, ..Http::default() });
        service.tls = self.tls_listen();
        service
    }

    fn server(&self, number: usize, slot: &Slot) -> Server {
        self.named(ServerId::Regular(number), slot)
    }

    fn named(&self, id: ServerId, slot: &Slot) -> Server {
        let address: Endpoint = match &slot.host {
            Host::Unset => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into(),
            Host::Ip(address) => SocketAddr::new(*address, slot.port).into(),
            Host::Unix(path) => Endpoint::Unix(path.clone()),
        };
        let mut server = Server::new(id.to_string(), address);
        server.weight = u16::try_from(slot.weight.max(0)).unwrap_or(u16::MAX);
        server.priority = slot.prio;
        server.max = u32::try_from(slot.max).unwrap_or(0);
        server.hard = u32::try_from(slot.hard).unwrap_or(0);
        // A negative limit is always exceeded.
        server.acl = if slot.max < 0 { Some(DENY_ALL.to_owned()) } else { self.list_name(slot.acl) };
        server
    }

    /// The name of an access list, or `None` if the list permits all clients.
    fn list_name(&self, number: i32) -> Option<String> {
        let list = usize::try_from(number).ok().and_then(|number| self.acls.get(number));
        match list {
            None => Some(DENY_ALL.to_owned()),
            Some(entries) if entries.is_empty() => None,
            Some(_) => Some(number.to_string()),
        }
    }

    /// The access lists with entries, named by their numbers, and [`DENY_ALL`] if it is needed.
    fn access_lists(&self) -> Vec<Acl> {
        let lists = self.acls.iter().take(ACLS).enumerate();
        let mut lists: Vec<_> = lists
            .filter(|(_, entries)| !entries.is_empty())
            .map(|(number, entries)| Acl { name: number.to_string(), entries: entries.clone() })
            .collect();
        let barred = |slot: &Slot| slot.max < 0 || usize::try_from(slot.acl).map_or(true, |acl| acl >= ACLS);
        if self.servers.iter().chain(&self.emergency).chain(&self.abuse).any(barred) {
            let all = [
                AclMatch::V4 { address: Ipv4Addr::UNSPECIFIED, mask: Ipv4Addr::UNSPECIFIED },
                AclMatch::V6 { address: Ipv6Addr::UNSPECIFIED, prefix: 0 },
            ];
            let entries = all.map(|who| AclEntry { permit: false, who }).into();
            lists.push(Acl { name: DENY_ALL.to_owned(), entries });
        }
        lists
    }

    /// TLS with Pen's permissive defaults: every protocol version and cipher that the library supports, in
    /// the client's order.
    pub(super) fn tls_listen(&self) -> Option<TlsListen> {
        let tls = &self.tls;
        let mut listen = TlsListen::new(tls.certificate.clone()?);
        listen.key.clone_from(&tls.key);
        listen.chain.clone_from(&tls.authorities);
        listen.names.clone_from(&tls.names);
        listen.ocsp.clone_from(&tls.ocsp);
        if tls.client_required {
            listen.client_required = true;
            listen.client_authorities.clone_from(&tls.authorities);
            listen.client_authorities_directory.clone_from(&tls.authorities_directory);
        }
        listen.oldest = match (tls.no_tls10, tls.no_tls11, tls.no_tls12) {
            (_, _, true) => TlsVersion::Tls13,
            (_, true, false) => TlsVersion::Tls12,
            (true, false, false) => TlsVersion::Tls11,
            (false, false, false) => TlsVersion::Tls10,
        };
        listen.ciphers = Some(tls.ciphers.clone().unwrap_or_else(|| CIPHERS_DEFAULT.to_owned()));
        listen.prefer_own_order = tls.prefer_own_order;
        Some(listen)
    }

    /// Translates the state to a cluster file: without Pen's exact order of choices, without unset slots, and
    /// with names that a file may have (`server0`, `list0`).
    #[must_use]
    pub fn to_config(&self) -> Translation {
        let mut config = self.config();
        for list in &mut config.acls {
            list.name = file_name("list", &list.name);
        }
        let mut untranslated = self.untranslated();
        for service in &mut config.services {
            service.servers.retain(|server| !is_unset(server));
            if let Some(direct) = super::direct::translated(self, service) {
                *service = direct;
            } else {
                self.choose_algorithm(service);
            }
            service.clients = service.clients.as_deref().map(|name| file_name("list", name));
            for server in service.all_servers_mut() {
                server.acl = server.acl.as_deref().map(|name| file_name("list", name));
                server.name = match server.name.as_str() {
                    "-1" => "emergency".to_owned(),
                    "-2" => "abuse".to_owned(),
                    number => format!("server{number}"),
                };
                if server.weight == 0 {
                    untranslated.push(format!(
                        "{} has weight 0, which Pen never chooses; it gets 1 here",
                        server.name
                    ));
                    server.weight = 1;
                }
            }
        }
        Translation { config, untranslated }
    }

    /// Translates Pen's switches to one of Cygnet's algorithms.
    fn choose_algorithm(&self, service: &mut Service) {
        let rules = self.rules;
        service.quirks = Quirks::default();
        service.algorithm = match (rules.prio, rules.weight, rules.hash) {
            (true, _, _) => Algorithm::Priority,
            (_, true, _) => Algorithm::LeastConnections,
            (_, _, true) => Algorithm::SourceHash { with_port: rules.round_robin },
            _ => Algorithm::RoundRobin,
        };
        if rules.round_robin {
            service.sticky = None;
        }
        // Pen only uses the weights of regular servers, and only with this algorithm, while ours also count
        // with others.
        let weighed = service.algorithm == Algorithm::LeastConnections;
        let unweighed = service.servers.iter_mut().filter(|_| !weighed);
        for server in unweighed.chain(service.emergency.as_deref_mut()).chain(service.abuse.as_deref_mut()) {
            server.weight = 1;
        }
    }

    fn untranslated(&self) -> Vec<String> {
        let tls = &self.tls;
        let cases: [(bool, &str); 13] = [
            (
                self.countries.is_some() || self.acls.iter().flatten().any(names_country),
                "the country database: `countries` in the node file names it",
            ),
            (
                self.dsr_if.is_some(),
                "direct server return on a pair: write `vip` instead of `interface` in [service.dsr]",
            ),
            (
                self.dsr_if.is_none() && self.tarpit_acl.is_some(),
                "the tarpit (`tarpit_acl`) belongs to direct server return (`dsr_if`)",
            ),
            (self.log.is_some(), "the request log (`log`, -l): `cygnet` logs events, not requests"),
            (self.web_stats.is_some(), "the HTML statistics (`web_stats`, -w): see `cygnet status`"),
            (
                self.control.is_some(),
                "the control socket (-C) and `control_acl`: `cygnet` has its own API socket",
            ),
            (self.jail.is_some() || self.user.is_some(), "-j and -u: the unit file sandboxes the program"),
            (self.pid_file.is_some(), "the pid file (-p): systemd keeps the process"),
            (self.clients_max > 0, "`clients_max`: the client table has one size for the node"),
            (self.conn_max > 0, "`conn_max` and `pending_max`: connections have one limit for the node"),
            (
                tls.authorities_directory.is_some() && !tls.client_required,
                "-A as a source of the chain: give the chain as a file",
            ),
            (tls.no_tls12, "`no_tlsv1.2` with older protocols left on: TLS 1.3 alone is offered"),
            (tls.no_tls11 && !tls.no_tls10, "`no_tlsv1.1` with TLS 1.0 left on: TLS 1.2 and 1.3 are offered"),
        ];
        let mut said: Vec<_> =
            cases.iter().filter(|(there, _)| *there).map(|(_, what)| (*what).to_owned()).collect();
        if self.servers.iter().any(|slot| slot.host == Host::Unset) {
            said.push("slots without an address are left out; with `hash` they count in Pen".to_owned());
        }
        said
    }
}

fn names_country(entry: &AclEntry) -> bool {
    matches!(entry.who, AclMatch::Country(_))
}

fn is_unset(server: &Server) -> bool {
    server.address.inet() == Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0))
}

/// Names in files start with a letter, to distinguish them from numbers.
pub(super) fn file_name(what: &str, name: &str) -> String {
    if name == DENY_ALL { name.to_owned() } else { format!("{what}{name}") }
}

#[cfg(test)]
mod tests;

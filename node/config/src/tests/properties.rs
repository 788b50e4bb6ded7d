use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cygnet_base::vip::auth::{AuthMode, Freshness};
use cygnet_base::vip::{AtDeadline, DrainPolicy, Mode, Protocol, VirtualRoute};
use cygnet_netlink::wire::trailer::Key;
use cygnet_netlink::wire::vrrp::ChecksumForm;
use proptest::prelude::*;

use super::*;
use crate::change::diff::diff;
use crate::keys::Words;
use crate::model::{
    Acl, AclEntry, AclMatch, Algorithm, Certificate, Check, CheckKind, ClientRate, ClusterConfig,
    DEFAULT_IDLE_TIMEOUT, DEFAULT_UDP_IDLE_TIMEOUT, Direct, DsrBinding, Endpoint, FastClose, Forwarded, Hook,
    Http, HttpCheck, HttpMethod, HttpVersion, KeySource, LocalCheck, PatroniCheck, ProtocolCheck,
    ProxyVersion, Role, Route, SecretSource, SendExpect, Server, ServerProtocol, Service, StickyBy,
    TlsConnect, TlsListen, TlsVersion, Transport, Trigger, Vip, VipAuth, VipKey, WhenNone,
};

/// No authentication, one key in a file, or two keys of which one is inline.
fn an_auth(index: u8, centis: u64, more: u8) -> Option<VipAuth> {
    let mode = [AuthMode::Enforce, AuthMode::Permissive, AuthMode::ReceiveOnly][usize::from(index % 3)];
    let window_s = 1 + (centis % 300) as u16;
    let freshness =
        if centis.is_multiple_of(2) { Freshness::Monotonic } else { Freshness::Time { window_s } };
    let file = VipKey { id: 1, source: KeySource::File(PathBuf::from(format!("/k \"{index}"))) };
    let secrets = [b"hex:, \"quotes\" and \\, thirty-two!".to_vec(), vec![index; 64]];
    let inline = VipKey {
        id: 255,
        source: KeySource::Inline(Key::new(255, &secrets[usize::from(index % 2)]).unwrap()),
    };
    let auth = |send, keys| Some(VipAuth { mode, freshness, keys, send });
    match more {
        0 => None,
        1 => auth(1, vec![file]),
        _ => auth(255, vec![file, inline]),
    }
}

prop_compose! {
    fn a_vip(index: u8)(
        centis in 1u64..4096, preempt: bool, hold: bool, more in 0u8..3, check in maybe(a_local_check().boxed()),
    ) -> Vip {
        Vip {
            name: format!("v{index}"),
            addresses: (2..=2 + more).map(|third| Ipv4Addr::new(192, 0, third, index).into()).collect(),
            unadvertised: (0..more).map(|third| Ipv4Addr::new(198, 51, third, index).into()).collect(),
            prefixes: (more == 2).then(|| (Ipv4Addr::new(192, 0, 2, index).into(), 24)).into_iter().collect(),
            routes: (0..more).filter(|_| hold).map(|metric| VirtualRoute {
                via: preempt.then(|| Ipv4Addr::new(192, 0, 2, 254).into()),
                metric: metric.into(),
                table: 254 - u32::from(metric),
                ..VirtualRoute::new(ipnet::IpNet::default())
            }).collect(),
            announce_interval: Duration::from_secs(if hold { 1 + centis % 3600 } else { 60 }),
            protocol: Protocol::Vrrp3,
            id: index,
            mode: if hold { Mode::Hold } else { Mode::Watch },
            interval: Duration::from_millis(centis * 10).min(Duration::from_millis(40_950)),
            preempt,
            preempt_delay: Duration::from_secs(if preempt { centis % 1000 } else { 0 }),
            drain_policy: DrainPolicy {
                for_connections_only: false,
                has_udp_service: false,
                deadline: (centis % 3 > 0).then(|| Duration::from_secs(centis)),
                at_deadline: if centis % 3 > 1 { AtDeadline::Keep } else { AtDeadline::Close },
            },
            password: None,
            auth: an_auth(index, centis, more),
            peers: (0..more).map(|last| Ipv4Addr::new(192, 0, 9, last + 1).into()).collect(),
            min_ttl: if more == 2 { 254 } else { 1 },
            sync_group: None,
            virtual_mac: hold && centis % 2 == 0,
            spread: (hold && centis % 4 == 1).then_some(cygnet_base::vip::spread::SpreadHash::SourcePort),
            routed: hold && centis % 6 == 1,
            probes: centis % 5 != 0,
            check,
            checksum: [None, Some(ChecksumForm::Message), Some(ChecksumForm::PseudoHeader)][usize::from(more)],
        }
    }
}

fn seconds(range: std::ops::Range<u64>) -> impl Strategy<Value = Duration> {
    range.prop_map(Duration::from_secs)
}

fn maybe<S: Strategy>(strategy: S) -> impl Strategy<Value = Option<S::Value>> {
    proptest::option::of(strategy)
}

fn a_path() -> impl Strategy<Value = PathBuf> {
    "/[a-z \"\\\\ü.]{1,12}".prop_map(PathBuf::from)
}

fn an_entry() -> impl Strategy<Value = AclEntry> {
    let v4 = (any::<u32>(), any::<u32>(), 0u8..40).prop_map(|(address, mask, prefix)| {
        let mask = Ipv4Addr::from(u32::MAX.checked_shl(u32::from(prefix)).unwrap_or(mask));
        AclMatch::V4 { address: Ipv4Addr::from(address) & mask, mask }
    });
    let v6 = (any::<u128>(), 0u8..=128).prop_map(|(address, prefix)| {
        let mask = u128::MAX.checked_shl(128 - u32::from(prefix)).unwrap_or(0);
        AclMatch::V6 { address: Ipv6Addr::from(address & mask), prefix }
    });
    let country = "[A-Z]{2}".prop_map(|code| AclMatch::Country([code.as_bytes()[0], code.as_bytes()[1]]));
    (any::<bool>(), prop_oneof![v4, v6, country, Just(AclMatch::All)])
        .prop_map(|(permit, who)| AclEntry { permit, who })
}

fn acls() -> impl Strategy<Value = Vec<Acl>> {
    proptest::collection::vec(proptest::collection::vec(an_entry(), 1..6), 0..3).prop_map(|lists| {
        let acl = |(n, entries)| Acl { name: format!("l{n}"), entries };
        lists.into_iter().enumerate().map(acl).collect()
    })
}

fn a_version() -> impl Strategy<Value = TlsVersion> {
    prop_oneof![
        Just(TlsVersion::Tls10),
        Just(TlsVersion::Tls11),
        Just(TlsVersion::Tls12),
        Just(TlsVersion::Tls13)
    ]
}

fn a_certificate() -> impl Strategy<Value = Certificate> {
    prop_oneof![
        a_path().prop_map(Certificate::File),
        "[a-z0-9][a-zA-Z0-9_.-]{0,20}".prop_map(Certificate::Cluster)
    ]
}

prop_compose! {
    fn a_tls()(
        certificate in a_certificate(),
        files in proptest::collection::vec(maybe(a_path()), 6),
        [required, prefer_own_order] in any::<[bool; 2]>(),
        oldest in a_version(), newest in maybe(a_version()),
        ciphers in maybe("[A-Z+:!-]{1,20}"), alpn in proptest::collection::vec("[a-z/0-9.]{1,9}", 0..3),
    ) -> TlsListen {
        let mut files = files.into_iter();
        let mut file = || files.next().flatten();
        let (key, chain, names, ocsp) = (file(), file(), file(), file());
        let alone = matches!(certificate, Certificate::Cluster(_));
        let (key, chain) = (key.filter(|_| !alone), chain.filter(|_| !alone));
        let (client_authorities, client_authorities_directory) = (file(), file());
        let client_required = required && client_authorities.is_some();
        let newest = newest.filter(|newest| *newest >= oldest);
        TlsListen {
            certificate, key, chain, names, ocsp, client_authorities, client_authorities_directory, client_required,
            oldest, newest, ciphers, prefer_own_order, alpn,
            local_names: Vec::new(),
            client_revocations: client_required.then(|| "/clients.crl".into()),
            quic: false,
            groups: prefer_own_order.then(|| "X25519:P-256".to_owned()),
            ciphersuites: required.then(|| "TLS_AES_256_GCM_SHA384".to_owned()),
        }
    }
}

prop_compose! {
    fn a_http()(
        forwarded in prop_oneof![
            Just(Forwarded::Keep), Just(Forwarded::Replace), Just(Forwarded::Append), Just(Forwarded::IfAbsent)
        ],
        hsts in maybe(0u64..99_999_999), lenient: bool,
    ) -> Http {
        let hsts = hsts.map(|age| format!("max-age={age}; includeSubDomains"));
        Http { forwarded, hsts, lenient, ..Http::default() }
    }
}

fn some_bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..9),
        "(hex:)?[a-z\r\n\t\"\\\\ü]{0,9}".prop_map(String::into_bytes),
    ]
}

prop_compose! {
    fn a_check()(
        type_of in 0u8..10, send in some_bytes(), expect in some_bytes(), head: bool, path in "/[a-z?=%]{0,9}",
        host in maybe("[a-z]{1,9}\\.test"), first in 200u16..400, interval_ms in 100u64..60_000, fast in any::<bool>(),
        timeout in any::<bool>(), [rise, fall] in [1u32..100, 1u32..100], closes: bool, tls in maybe(tls_connect()),
    ) -> Check {
        let statuses = format!("{first},{}-599", first + 5).parse().unwrap_or_default();
        let talk = SendExpect { send, expect };
        let kind = match type_of {
            0 => CheckKind::Tcp(talk),
            1 => CheckKind::Http(HttpCheck {
                tls: tls.is_some() || fast,
                method: if head { HttpMethod::Head } else if closes { HttpMethod::Options } else { HttpMethod::Get },
                path,
                host,
                site_host: None,
                version: if head { HttpVersion::Http10 } else { HttpVersion::Http11 },
                default_headers: fast,
                user: fast.then(|| "cygnet".to_owned()),
                headers: if closes { vec!["X-Probe: 1".to_owned()] } else { Vec::new() },
                expect: statuses,
                contains: (fast && !head).then(|| "ready \"now\"".to_owned()),
            }),
            2 => CheckKind::Tls(talk),
            3 => CheckKind::Protocol(ProtocolCheck { role: Role::Replica, ..ProtocolCheck::new(ServerProtocol::Redis) }),
            4 => CheckKind::Protocol(ProtocolCheck { user: Some("cygnet".to_owned()), ..ProtocolCheck::new(ServerProtocol::MySql) }),
            5 => CheckKind::Grpc(host),
            6 => CheckKind::Patroni(PatroniCheck { role: Role::Primary, query: head.then(|| "lag=1MB".to_owned()) }),
            7 => CheckKind::Protocol(ProtocolCheck { database: host, ..ProtocolCheck::new(ServerProtocol::PostgreSql) }),
            8 => CheckKind::Protocol(ProtocolCheck { ehlo: host, ..ProtocolCheck::new(ServerProtocol::Smtp) }),
            _ => CheckKind::Udp(SendExpect { send: [b"?", talk.send.as_slice()].concat(), expect: talk.expect }),
        };
        let interval = Duration::from_millis(interval_ms);
        Check {
            sentinel_password: None,
            standby_interval: fast.then_some(interval),
            kind, interval, fast_interval: fast.then(|| Duration::from_millis(100.min(interval_ms))),
            timeout: if timeout { Duration::from_millis(10) } else { Duration::from_secs(1).min(interval) }, rise, fall, closes,
            steps: match type_of {
                0 | 2 if fast => vec![SendExpect { send: b"?".to_vec(), expect: b"\xff\"".to_vec() }, SendExpect { expect: b"!".to_vec(), ..SendExpect::default() }],
                _ => Vec::new(),
            },
            password: match type_of {
                1 if fast => Some(SecretSource::File("/etc/cygnet/check.password".into())),
                4 if fast => Some(SecretSource::Cluster("check".to_owned())),
                _ => None,
            },
            tls: tls.filter(|_| matches!(type_of, 1 | 2)),
        }
    }
}

prop_compose! {
    fn a_local_check()(check in a_check(), port in 1u16.., unix: bool, udp: bool) -> LocalCheck {
        let address = if unix { Endpoint::Unix("/run/own".into()) } else { SocketAddr::from(([127, 0, 0, 1], port)).into() };
        let transport = if udp { Transport::Udp } else { Transport::Tcp };
        LocalCheck { address, transport, check: Check { closes: false, ..check } }
    }
}

prop_compose! {
    fn a_hook(index: u8)(
        events in proptest::sample::subsequence(Trigger::WORDS.iter().map(|(_, one)| *one).collect::<Vec<_>>(), 1..=10),
        about in proptest::collection::vec("(vip|service) [a-z]{1,9}", 0..3),
        arguments in proptest::collection::vec("[a-z $'\"ü]{0,9}", 0..3), calls: bool, plain: bool,
        secret in maybe(Just(SecretSource::Cluster("chat".to_owned()))), tls in maybe(tls_connect()),
        timeout in seconds(1..600), retry_for in seconds(0..86_400), latest_only: bool, local: bool,
    ) -> Hook {
        let program = format!("/usr/bin/tell {index}");
        let command = if calls { Vec::new() } else { std::iter::once(program).chain(arguments).collect() };
        let url = calls.then(|| format!("http{}://chat.test:8{index}/hooks?to={index}", if plain { "" } else { "s" }));
        let secret = secret.filter(|_| calls);
        let header = if secret.is_some() && plain { "X-Key" } else { "Authorization" }.to_owned();
        let tls = tls.filter(|_| calls && !plain);
        let name = format!("h{index}");
        let follows_holder = latest_only && events.contains(&Trigger::Active);
        let verify = if follows_holder && about.is_empty() { command.clone() } else { Vec::new() };
        Hook { name, events, certificate: None, about, command, url, header, secret, tls, timeout, retry_for, latest_only, verify, local }
    }
}

fn tls_connect() -> impl Strategy<Value = TlsConnect> {
    (maybe("[a-z]{1,9}\\.test"), maybe(a_path()), any::<bool>(), maybe(a_path())).prop_map(
        |(name, authorities, insecure, certificate)| {
            let insecure = insecure && authorities.is_none();
            let revocations = authorities.as_ref().and(certificate.clone());
            TlsConnect { name, name_from_host: false, authorities, revocations, insecure, certificate }
        },
    )
}

fn an_endpoint(service: u8, server: u8) -> impl Strategy<Value = Endpoint> {
    prop_oneof![
        4 => (1u16..).prop_map(move |port| SocketAddr::new(Ipv4Addr::new(10, 0, service, server).into(), port).into()),
        1 => Just(Endpoint::Unix(format!("/run/s{service}.{server}").into())),
    ]
}

prop_compose! {
    fn a_server(service: u8, n: u8)(
        address in an_endpoint(service, n), weight in 1u16..=256, priority: i32, max in 0u32..=1_000_000,
        hard in maybe(1u32..1000), acl in maybe(Just("l0".to_owned())), tls in maybe(tls_connect()),
        proxy_protocol in proptest::bool::weighted(0.2), v1: bool,
    ) -> Server {
        let hard = hard.filter(|_| max > 0 && max < 900_000).map_or(0, |more| max + more);
        Server { weight, priority, max, hard, acl, proxy_protocol, proxy_version: if proxy_protocol && v1 { ProxyVersion::V1 } else { ProxyVersion::V2 }, tls: tls.map(Box::new), ..Server::new(format!("s{n}"), address) }
    }
}

prop_compose! {
    fn a_spare(service: u8, name: &'static str)(
        address in an_endpoint(service, 99), max in 0u32..9, tls in maybe(tls_connect()),
    ) -> Server {
        Server { max, tls: tls.map(Box::new), ..Server::new(name, address) }
    }
}

fn a_rate() -> impl Strategy<Value = ClientRate> {
    (1..=ClientRate::CONNECTIONS_MAX, seconds(1..3600))
        .prop_map(|(connections, within)| ClientRate { connections, within })
}

prop_compose! {
    fn times_and_rules(index: u8)(
        algorithm in proptest::sample::select(Algorithm::WORDS.iter().map(|(_, algorithm)| *algorithm).filter(|algorithm| !matches!(algorithm, Algorithm::RequestHash(_))).collect::<Vec<_>>()),
        sticky in maybe(prop_oneof![4 => seconds(1..86_400), 1 => Just(Duration::MAX)]),
        connect_ms in 1u64..3_600_000, blacklist in seconds(0..86_400), idle_timeout in maybe(seconds(1..86_400)),
        stubborn: bool, clients in maybe(Just("l0".to_owned())), client_rate in maybe(a_rate()),
        fast_close in proptest::sample::select(FastClose::WORDS.iter().map(|(_, whose)| *whose).collect::<Vec<_>>()),
        [keepalive, dummy] in any::<[bool; 2]>(), idlers in 0u32..9, slow_start in maybe(seconds(1..3600)),
        sticky_by in proptest::sample::select(StickyBy::WORDS.iter().map(|(_, by)| *by).collect::<Vec<_>>()),
        accept_proxy in maybe(Just("l0".to_owned())),
        (max, queue, queue_timeout, max_fails, fail_timeout, fail_statuses) in (
            0u32..=1_000_000, 0u32..=100_000, seconds(1..3600),
            0u32..=1000, seconds(1..3600), proptest::collection::vec(400u16..600, 0..3),
        ),
    ) -> Service {
        Service {
            algorithm, sticky, connect_timeout: Duration::from_millis(connect_ms), blacklist, idle_timeout,
            stubborn, clients, client_rate, fast_close, keepalive, dummy, idlers, accept_proxy,
            keepalive_time: None,
            sticky_by: if sticky.is_some() { sticky_by } else { StickyBy::Address },
            slow_start, max, queue: if max > 0 { queue } else { 0 }, queue_timeout, max_fails, fail_timeout, fail_statuses,
            ..Service::new(format!("s.{index}"))
        }
    }
}

prop_compose! {
    fn a_service(index: u8)(
        base in times_and_rules(index).boxed(), port in 1u16.., unix: bool,
        servers in (1u8..5).prop_flat_map(move |count| (1..=count).map(|n| a_server(index, n).boxed()).collect::<Vec<_>>()),
        emergency in maybe(a_spare(index, "emergency").boxed()), abuse in maybe(a_spare(index, "abuse").boxed()),
        http in maybe(a_http().boxed()), tls in maybe(a_tls().boxed()),
        (check, check_port) in (maybe(a_check().boxed()), maybe(1u16..)), (enough, refuse) in (maybe(1u32..5), any::<bool>()), udp in proptest::bool::weighted(0.2), transparent: bool, source in maybe(Just(Ipv4Addr::new(10, 9, 9, 9))),
    ) -> Service {
        let mut listen = vec![SocketAddr::new(Ipv4Addr::new(198, 51, 100, index).into(), port).into()];
        listen.extend((unix && !udp).then(|| Endpoint::Unix(format!("/run/l{index}").into())));
        let emergency = emergency.map(Box::new);
        let abuse = abuse.filter(|_| base.clients.is_some() || base.client_rate.is_some()).map(Box::new);
        let mut service = Service { listen, servers, emergency, abuse, tls, ..base };
        service.http = http.map(|http| Http { hsts: http.hsts.filter(|_| service.tls.is_some()), ..http });
        if udp {
            as_datagrams(&mut service);
        }
        if service.servers.iter().any(|server| server.proxy_protocol) {
            (service.dummy, service.idlers) = (false, 0);
        }
        service.check = check.filter(|check| udp || !matches!(check.kind, CheckKind::Udp(_))).map(Box::new);
        service.min_usable = enough.filter(|enough| usize::try_from(*enough).is_ok_and(|n| n <= service.servers.len()));
        service.when_none = if refuse && service.check.is_some() { WhenNone::Refuse } else { WhenNone::Try };
        let first = &mut service.servers[0];
        first.check_port = check_port.filter(|_| service.check.is_some() && first.address.inet().is_some());
        let has_unix = service.all_servers().any(|server| server.address.inet().is_none());
        service.source = source.map(Into::into);
        service.transparent = transparent && source.is_none() && !has_unix && service.listen.len() == 1;
        service
    }
}

prop_compose! {
    fn a_direct(index: u8)(
        port in maybe(1u16..), of_vip: bool, tarpit in maybe(Just("l0".to_owned())),
    ) -> Direct {
        let binding = if of_vip { DsrBinding::Vip("vip.1".to_owned()) } else { DsrBinding::Interface("eth0".to_owned()) };
        Direct { address: Ipv4Addr::new(198, 51, 101, index), port, binding, tarpit }
    }
}

/// Keeps only the settings that direct server return supports.
fn as_frames(service: &mut Service, direct: Direct) {
    let transport = service.transport;
    let idle_timeout =
        Some(if transport == Transport::Udp { DEFAULT_UDP_IDLE_TIMEOUT } else { DEFAULT_IDLE_TIMEOUT });
    let servers = (1u8..).zip(&service.servers).map(|(n, server)| {
        let address = SocketAddr::from(([10, 1, 1, n], direct.port.unwrap_or(7)));
        Server { weight: server.weight, ..Server::new(&server.name, address) }
    });
    let algorithm = match service.algorithm {
        hash @ Algorithm::SourceHash { .. } => hash,
        _ => Algorithm::SourceHash { with_port: false },
    };
    let (servers, blacklist) = (servers.collect(), service.blacklist);
    let name = std::mem::take(&mut service.name);
    *service = Service {
        transport,
        idle_timeout,
        algorithm,
        blacklist,
        servers,
        dsr: Some(direct),
        ..Service::new(name)
    };
}

/// Removes the settings that UDP does not support.
fn as_datagrams(service: &mut Service) {
    let plain = Service::new("");
    service.transport = Transport::Udp;
    (service.http, service.tls) = (None, None);
    service.fast_close = plain.fast_close;
    service.keepalive = plain.keepalive;
    service.keepalive_time = plain.keepalive_time;
    (service.dummy, service.idlers) = (plain.dummy, plain.idlers);
    (service.accept_proxy, service.sticky_by) = (None, StickyBy::Address);
    (service.queue, service.queue_timeout) = (plain.queue, plain.queue_timeout);
    (service.max_fails, service.fail_timeout) = (plain.max_fails, plain.fail_timeout);
    service.fail_statuses.clone_from(&plain.fail_statuses);
    for (n, server) in (1u8..).zip(service.all_servers_mut()) {
        server.proxy_protocol = false;
        server.proxy_version = ProxyVersion::V2;
        server.tls = None;
        server.address = SocketAddr::from(([10, 1, 0, n], 53)).into();
    }
}

prop_compose! {
    pub(super) fn a_config()(
        vips in (0u8..4).prop_flat_map(|count| (1..=count).map(a_vip).collect::<Vec<_>>()),
        services in (0u8..4).prop_flat_map(|count| (1..=count).map(a_service).collect::<Vec<_>>()),
        acls in acls(), routed: bool, direct in maybe(a_direct(9)),
        hooks in (0u8..3).prop_flat_map(|count| (0..count).map(a_hook).collect::<Vec<_>>()),
    ) -> ClusterConfig {
        let mut config = ClusterConfig { vips, services, acls, hooks, ..ClusterConfig::default() };
        let has_list = !config.acls.is_empty();
        if let [first, second, ..] = config.vips.as_mut_slice()
            && routed && first.mode == Mode::Hold && second.mode == Mode::Hold
        {
            (second.preempt, second.preempt_delay) = (first.preempt, first.preempt_delay);
            (first.sync_group, second.sync_group) = (Some("edge".to_owned()), Some("edge".to_owned()));
        }
        if let (Some(mut direct), Some(last)) = (direct, config.services.get_mut(2)) {
            direct.tarpit = direct.tarpit.filter(|_| has_list);
            if let DsrBinding::Vip(name) = &mut direct.binding {
                match config.vips.first() {
                    Some(vip) => name.clone_from(&vip.name),
                    None => direct.binding = DsrBinding::Interface("eth1".to_owned()),
                }
            }
            as_frames(last, direct);
        }
        for service in &mut config.services {
            service.clients = service.clients.take().filter(|_| has_list);
            service.accept_proxy = service.accept_proxy.take().filter(|_| has_list);
            service.abuse = service.abuse.take().filter(|_| has_list);
            service.servers.iter_mut().for_each(|server| server.acl = server.acl.take().filter(|_| has_list));
        }
        if let [first, second, ..] = config.services.as_mut_slice()
            && routed && first.transport == Transport::Tcp && second.transport == Transport::Tcp
        {
            let names = vec!["www.example.org".to_owned(), "*.x.test".to_owned()];
            let by_name = Route { names, alpn: Vec::new(), service: second.name.clone() };
            let by_protocol = Route { names: Vec::new(), alpn: vec!["h2".to_owned()], ..by_name.clone() };
            first.routes = vec![by_name, by_protocol];
            second.listen.clear();
        }
        config
    }
}

/// Text that looks enough like a configuration to get past the TOML parser often.
pub(super) fn nearly_a_configuration() -> impl Strategy<Value = String> {
    let pieces = proptest::sample::select(vec![
        "[[vip]]\n",
        "[[service]]\n",
        "[[service.server]]\n",
        "[service.emergency]\n",
        "[service.tls]\n",
        "[service.http]\n",
        "[service.check]\n",
        "[service.dsr]\n",
        "[vip.check]\n",
        "[[hook]]\n",
        "command",
        "events",
        "url",
        "type",
        "expect",
        "\"hex:0\"",
        "[[service.route]]\n",
        "[[acl]]\n",
        "entries",
        "names",
        "service",
        "clients",
        "transport",
        "certificate",
        "\"permit 10.0.0.0/8\"",
        "\"deny 10.0.0.0 255.0.0\"",
        "\"unix:/x\"",
        "\"udp\"",
        "[cluster]\n",
        "[[cluster.member]]\n",
        "[vip.www]\n",
        "[vip]\n",
        "name",
        "address",
        "listen",
        "id",
        "interval",
        "source",
        "server",
        "member",
        " = ",
        "= [",
        "]",
        "{",
        "}",
        ",",
        "\n",
        "\"192.0.2.1:80\"",
        "\"::1\"",
        "\"1s\"",
        "\"999999999999y\"",
        "\"\"",
        "0",
        "-1",
        "1e9",
        "true",
        "ü",
        "'",
        "\"",
        "\\u0000",
        "1979-05-27",
        "0x10",
        "1_0",
    ]);
    proptest::collection::vec(pieces, 0..60).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn no_text_makes_the_parsers_panic(text in any::<String>()) {
        let _ = parse_node(&text, "n").map_err(|problems| printed(&problems));
        let _ = parse_cluster(&text, "c").map_err(|problems| printed(&problems));
    }

    #[test]
    fn no_mutated_configuration_makes_the_parsers_panic(text in nearly_a_configuration()) {
        for problems in [parse_node(&text, "n").err(), parse_cluster(&text, "c").err()].into_iter().flatten() {
            prop_assert!(!problems.is_empty() && problems.len() <= PROBLEMS_MAX);
        }
    }

    #[test]
    fn locating_any_key_in_any_text_never_panics(text in nearly_a_configuration(), key in "[a-z.\\[\\]ü]{0,30}") {
        let _ = file_kind(&text);
        let (file, what) = ("f".to_owned(), String::new());
        let mut problem = Problem { file, line: 0, column: 0, key, remedy: what.clone(), what, unusable_file: None };
        locate(&mut problem, "f", "g", &text);
        prop_assert!(problem.line <= text.lines().count() + 1);
    }

    #[test]
    fn a_printed_model_reads_back_equal(config in a_config()) {
        let read = parse_cluster(&to_toml(&config), "c").map_err(|problems| TestCaseError::fail(printed(&problems)))?;
        prop_assert_eq!(&read, &config);
        prop_assert!(diff(&read, &config).is_empty());
    }

    #[test]
    fn different_models_have_a_difference(one in a_config(), other in a_config()) {
        prop_assert_eq!(diff(&one, &other).is_empty(), one == other);
    }
}

#[test]
fn deeply_nested_text_is_refused_without_a_crash() {
    let fill = |piece: &str, end: &str| piece.repeat(256 * 1024 / piece.len()) + end;
    let texts = [
        fill("a.", "a = 1"),
        format!("[{}]", fill("a.", "a")),
        format!("[[{}]]", fill("a.", "a")),
        format!("a = {}", fill("[", "")),
        format!("a = {}", fill("{a=", "")),
        format!("a = {{ {} }}", fill("a.", "a = 1")),
        fill("a=1\n", ""),
        fill("[a]\n", ""),
        fill("[[vip]]\n", ""),
        fill("\"", ""),
        (0..20_000).map(|n| format!("k{n}={n}\n")).collect(),
    ];
    for text in texts {
        let before = cpu_time();
        let shown: String = text.chars().take(20).collect();
        for problems in [parse_node(&text, "n").unwrap_err(), parse_cluster(&text, "c").unwrap_err()] {
            assert!(!problems.is_empty() && problems.len() <= PROBLEMS_MAX, "{shown}");
        }
        let _ = file_kind(&text);
        let took = cpu_time() - before;
        assert!(took < Duration::from_secs(30), "{shown} took {took:?}");
    }
}

/// The time for which this thread has run. Other processes do not add to it.
fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}

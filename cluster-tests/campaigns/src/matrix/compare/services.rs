//! The table of services. Each kind runs twice: with default settings, and with a health check.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

use anyhow::{Result, ensure};
use cygnet_lab::command;
use cygnet_lab::pair::VIP;

/// The virtual address that Cygnet spreads over both nodes.
pub(super) const SPREAD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 101));
/// The virtual address that keepalived moves for Cygnet too.
pub(super) const WATCHED: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 102));
/// The virtual address in the servers' network, which is their gateway.
pub(super) const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 1, 0, 100));
/// The address that an event adds to the ordinary one.
pub(super) const ADDED: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 103));
const FIRST_PORT: u16 = 9000;
/// Debian builds HAProxy with QUIC since version 3.
pub(super) static PEER_HAS_QUIC: LazyLock<bool> =
    LazyLock::new(|| command::run("haproxy", &["-vv"]).is_ok_and(|features| features.contains("+QUIC ")));

/// The protocol that the balancer sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Http,
    Udp,
}

/// Where the clients' TLS ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tls {
    Off,
    Terminated,
    PassedThrough,
}

/// A kind of service.
#[derive(Debug)]
pub(super) struct Kind {
    pub name: &'static str,
    pub protocol: Protocol,
    pub tls: Tls,
    pub address: IpAddr,
    /// The number of clients that connect in each round, and also that of the sessions.
    pub clients: u8,
    /// Whether a client is meant to keep its server.
    pub is_sticky: bool,
    /// Whether Cygnet proxies the service, and so takes limits and timeouts for it.
    pub is_proxied: bool,
    /// Whether the clients use HTTP/3.
    pub has_http3: bool,
    /// Keys of Cygnet's service or site. `{sticky}` stands for the lifetime of a sticky entry.
    pub cygnet: &'static str,
    /// Lines of HAProxy's `listen` section, or for UDP of nginx's `upstream` block.
    pub peer: &'static str,
}

const TCP: Kind = Kind {
    name: "tcp",
    protocol: Protocol::Tcp,
    tls: Tls::Off,
    address: VIP,
    // Each server gets a new connection every 0.5 s, so that no restart goes unnoticed.
    clients: 8,
    is_sticky: false,
    is_proxied: true,
    has_http3: false,
    cygnet: "",
    peer: "",
};
/// With more clients, the handshakes would take most of the lab's CPU.
const TLS: Kind = Kind { name: "tls", tls: Tls::Terminated, clients: 2, ..TCP };
const UDP: Kind = Kind { name: "udp", protocol: Protocol::Udp, ..TCP };
const STICKY: &str = "sticky = '{sticky}'";
const KERNEL: &str = "forward = 'kernel'\nsource = '10.1.0.100'";

pub(super) const KINDS: &[Kind] = &[
    TCP,
    Kind {
        name: "sticky-tcp",
        is_sticky: true,
        cygnet: STICKY,
        peer: "stick-table type ip size 1k expire {sticky} peers pair\nstick on src",
        ..TCP
    },
    TLS,
    Kind { name: "tls-passthrough", tls: Tls::PassedThrough, ..TLS },
    Kind { name: "site", protocol: Protocol::Http, cygnet: "redirect_listen = []", ..TLS },
    Kind {
        name: "cookie-site",
        protocol: Protocol::Http,
        is_sticky: true,
        cygnet: "tls = false\nhttp.cookie = 'lb'",
        peer: "cookie lb insert indirect nocache",
        ..TCP
    },
    UDP,
    Kind {
        name: "sticky-udp",
        is_sticky: true,
        cygnet: STICKY,
        peer: "hash $remote_addr consistent;",
        ..UDP
    },
    Kind { name: "kernel-tcp", is_proxied: false, cygnet: KERNEL, ..TCP },
    Kind { name: "kernel-udp", is_proxied: false, cygnet: KERNEL, ..UDP },
    Kind {
        name: "transparent",
        clients: 4,
        cygnet: "transparent = true",
        peer: "source 0.0.0.0 usesrc clientip",
        ..TCP
    },
    Kind { name: "spread", address: SPREAD, ..TCP },
    Kind { name: "watch", clients: 4, address: WATCHED, ..TCP },
    Kind {
        name: "h3-site",
        protocol: Protocol::Http,
        has_http3: true,
        cygnet: "redirect_listen = []\nhttp.http3 = true",
        ..TLS
    },
];

/// One service of a trial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Service {
    pub kind: &'static Kind,
    pub has_check: bool,
    /// The position in the table, which selects the port and the addresses of the clients.
    pub number: u8,
}

impl Service {
    /// Those that the installed HAProxy can serve.
    pub(super) fn all() -> Vec<Self> {
        let variants = KINDS
            .iter()
            .filter(|kind| !kind.has_http3 || *PEER_HAS_QUIC)
            .flat_map(|kind| [(kind, false), (kind, true)]);
        variants.zip(0..).map(|((kind, has_check), number)| Self { kind, has_check, number }).collect()
    }

    /// The services with these names, or all if there is no name.
    pub(super) fn select(names: &[String]) -> Result<Vec<Self>> {
        let mut services = Self::all();
        let known: Vec<_> = services.iter().map(|service| service.name()).collect();
        for name in names {
            ensure!(known.contains(name), "there is no service {name}; use one of {}", known.join(", "));
        }
        services.retain(|service| names.is_empty() || names.contains(&service.name()));
        Ok(services)
    }

    pub(super) fn name(self) -> String {
        format!("{}{}", self.kind.name, if self.has_check { "-checked" } else { "" })
    }

    /// The port of the listener and of the servers. Services share none, so that no check helps another service.
    pub(super) fn port(self) -> u16 {
        FIRST_PORT + u16::from(self.number)
    }

    pub(super) fn listen(self) -> SocketAddr {
        SocketAddr::new(self.kind.address, self.port())
    }

    pub(super) fn is_udp(self) -> bool {
        self.kind.protocol == Protocol::Udp
    }
}

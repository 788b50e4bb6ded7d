//! Clients behind a stateful router. Such a router drops or rejects segments that do not fit its view of a connection.
//!
//! ```text
//!   client .10 ── 10.N.0.0/24, fd00:N::/64 ── .1 router .N ── front: 192.0.2.0/24, fd00:2::/64
//! ```

use std::net::Ipv4Addr;

use anyhow::Result;

use crate::net::{Lab, Link, nft};
use crate::pair::FRONT;

/// A client and its router.
#[derive(Debug)]
pub struct Site {
    /// The client's node.
    pub client: &'static str,
    /// The router's node.
    pub router: &'static str,
    /// `N` in the drawing above.
    number: u8,
    ruleset: &'static str,
}

/// A client behind `MASQUERADE`, as on a Docker host or a Kubernetes node.
pub const BEHIND_NAT: Site = Site {
    client: "home",
    router: "nat",
    number: 31,
    ruleset: "table inet site { chain postrouting {
        type nat hook postrouting priority srcnat
        oifname eth0 masquerade
    }
    }",
};

/// A client behind a firewall that drops invalid packets, and new connections from outside.
pub const BEHIND_FIREWALL: Site = Site {
    client: "office",
    router: "firewall",
    number: 32,
    ruleset: "table inet site { chain forward {
        type filter hook forward priority filter; policy drop;
        ct state invalid drop
        ct state established,related accept
        iifname eth1 accept
    }
    }",
};

impl Site {
    /// Adds the router to the bridge `front`, and the client behind it.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn build(&self, lab: &mut Lab) -> Result<()> {
        let Self { client, router, number, ruleset } = *self;
        lab.add_bridge(client)?;
        let outside = Link::new(FRONT, "front", &format!("{}/24", self.router_address()));
        lab.add_node(router, &[outside, Link::new("eth1", client, &format!("10.{number}.0.1/24"))])?;
        lab.ip(router, &format!("address add fd00:2::{number}/64 dev {FRONT} nodad"))?;
        lab.ip(router, &format!("address add fd00:{number}::1/64 dev eth1 nodad"))?;
        lab.sysctl(router, &["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])?;
        nft(router, ruleset)?;
        lab.add_node(client, &[Link::new(FRONT, client, &format!("10.{number}.0.10/24"))])?;
        lab.ip(client, &format!("address add fd00:{number}::10/64 dev {FRONT} nodad"))?;
        lab.ip(client, &format!("route add default via 10.{number}.0.1"))?;
        lab.ip(client, &format!("route add default via fd00:{number}::1")).map(drop)
    }

    /// Gives `node` routes to the client's network. A site with NAT needs none.
    ///
    /// # Errors
    /// If the node is not on the bridge `front`.
    pub fn add_routes(&self, lab: &Lab, node: &str) -> Result<()> {
        let number = self.number;
        lab.ip(node, &format!("route add 10.{number}.0.0/24 via {}", self.router_address()))?;
        lab.ip(node, &format!("route add fd00:{number}::/64 via fd00:2::{number}")).map(drop)
    }

    /// The router's address on the bridge `front`.
    #[must_use]
    pub const fn router_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, self.number)
    }
}

//! Measures the cost of the connection sync: `cargo run --release -p cygnet-ha --example connections`.
//!
//! On two shared cores, for one connection: 0.3 us when the kernel reports it, 0.5 us and 9 bytes in a whole list
//! (both nodes together), 2.9 us and 21 bytes for its beginning and its end, 0.5 us when the other node takes the
//! address over. So 10,000 new ones a second take 3 % of a core on both nodes together, beside what the kernels need.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::connections::{Connections, Output, Step};
use cygnet_netlink::netfilter::conntrack::{Connection, Transport};

const LIST: u32 = 100_000;
const RATE: u32 = 10_000;
const SECONDS: u32 = 10;

fn connection(number: u32) -> Connection {
    let [a, b, c, d] = number.to_be_bytes();
    let client = SocketAddr::from(([10, a, b, c], 1024 + u16::from(d)));
    let vip = IpAddr::from([10, 1, 0, 100]);
    Connection {
        transport: Transport::Tcp,
        client,
        service: SocketAddr::new(vip, 443),
        server: SocketAddr::from(([10, 1, 0, d % 16], 8080)),
        source: SocketAddr::new(vip, client.port()),
    }
}

/// This thread's CPU time, which excludes other users of the processor.
fn worked() -> Duration {
    let account = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(account.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or_default())
}

/// Two nodes, and the traffic between them.
struct Pair {
    nodes: [Connections; 2],
    bytes: usize,
    inserted: usize,
}

impl Pair {
    /// Exchanges frames until neither node has any.
    fn talk(&mut self, now: Time) {
        loop {
            let mut quiet = true;
            for at in [0, 1] {
                let Output { frames, steps } = self.nodes[at].poll(now);
                for step in steps {
                    if let Step::Insert(connections) = step {
                        self.inserted += connections.len();
                    }
                }
                for (_, frame) in frames {
                    quiet = false;
                    self.bytes += frame.len();
                    self.nodes[1 - at].received(now, at as u64 + 1, &frame);
                }
            }
            if quiet {
                return;
            }
        }
    }

    fn print(&mut self, what: &str, count: u32, began: Duration) {
        let (each, bytes) = ((worked() - began) / count, self.bytes / count as usize);
        println!("{what}: {each:?} for one connection, {bytes} bytes");
        self.bytes = 0;
    }
}

fn main() {
    let mut pair = Pair { nodes: [7, 8].map(Connections::new), bytes: 0, inserted: 0 };
    let mut now = Time(1_000_000_000);
    pair.nodes[0].hold(now, &BTreeSet::from([IpAddr::from([10, 1, 0, 100])]));
    let began = worked();
    (0..LIST).for_each(|number| _ = pair.nodes[0].begun(now, &connection(number)));
    pair.print("the holder learns of them from its kernel", LIST, began);
    let began = worked();
    pair.nodes.iter_mut().for_each(|node| node.listed(now, &[]));
    pair.nodes[0].connected(now, &BTreeSet::from([2]));
    pair.nodes[1].connected(now, &BTreeSet::from([1]));
    pair.talk(now);
    assert_eq!(pair.inserted, LIST as usize);
    pair.print("another node is told all, both nodes together", LIST, began);
    let (began, mut next) = (worked(), LIST);
    for _ in 0..SECONDS * 200 {
        now = now + Duration::from_millis(5);
        for _ in 0..RATE / 200 {
            pair.nodes[0].begun(now, &connection(next));
            pair.nodes[0].ended(now, &connection(next - LIST));
            next += 1;
        }
        pair.talk(now);
    }
    assert_eq!(pair.inserted, next as usize);
    pair.print("10,000 begin and end in a second, both nodes together", SECONDS * RATE, began);
    let began = worked();
    pair.nodes[1].hold(now, &BTreeSet::from([IpAddr::from([10, 1, 0, 100])]));
    pair.print("the other node takes the address over", LIST, began);
}

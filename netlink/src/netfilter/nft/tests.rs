//! Tests of single expressions against the real kernel.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use socket2::SockRef;

use super::objects::{Hook, PREROUTING, new_chain, new_rule, new_table};
use super::rule::{FIRST, octets};
use super::{Batch, End, Family, Kernel, Table};
use crate::base::sys;
use crate::testns::{DEADLINE, in_namespace, inside, ip, run, settle, uninterrupted};
use crate::wire::transit::UDP;

const TABLE: Table = Table { name: "copies", mark: "made by a test" };
/// The addresses of two hosts, in each family.
const HOSTS: [[&str; 2]; 2] = [["192.0.2.1", "192.0.2.2"], ["2001:db8::1", "2001:db8::2"]];

/// Connects the hosts `h0` and `h1` over their interfaces `eth0`.
fn connect_hosts() {
    // Names of network namespaces are files, and the test must not touch those of the machine.
    run("mount", "-t tmpfs tmpfs /run");
    for host in ["h0", "h1"] {
        ip(&format!("netns add {host}"));
        inside(host, || std::fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").expect("written"));
    }
    ip("link add eth0 netns h0 type veth peer name eth0 netns h1");
    for (number, host) in ["h0", "h1"].into_iter().enumerate() {
        inside(host, || {
            ip("link set eth0 up");
            ip(&format!("address add {}/24 dev eth0", HOSTS[0][number]));
            ip(&format!("address add {}/64 dev eth0 nodad", HOSTS[1][number]));
        });
    }
    ["h0", "h1"].into_iter().for_each(|host| inside(host, || settle(&["eth0"])));
}

/// Makes this host send a copy of each datagram for `destination` to `neighbour`.
fn copy_datagrams(destination: IpAddr, neighbour: IpAddr) {
    let family = Family::from(destination);
    let link = sys::interface_index("eth0").expect("the link");
    let mut batch = Batch::new(TABLE);
    new_table(&mut batch, family);
    new_chain(&mut batch, family, "copy", Some(Hook { kind: "filter", number: PREROUTING, priority: 0 }));
    new_rule(&mut batch, family, "copy", |rule| {
        rule.protocol(UDP).address(End::Destination, destination);
        rule.value(FIRST, &octets(neighbour)).duplicate(link);
    });
    Kernel::connect(TABLE).and_then(|kernel| kernel.apply(&batch.finish())).expect("installed");
}

#[test]
fn a_packet_that_two_hosts_copy_to_each_other_ends_with_its_ttl() {
    in_namespace(|| {
        connect_hosts();
        for addresses in HOSTS {
            let [first, second]: [IpAddr; 2] = addresses.map(|address| address.parse().expect("an address"));
            let receiver = inside("h0", || {
                copy_datagrams(first, second);
                UdpSocket::bind((first, 9)).expect("bound")
            });
            let sender = inside("h1", || {
                copy_datagrams(first, first);
                UdpSocket::bind((second, 0)).expect("bound")
            });
            let arrives_within = |timeout| {
                receiver.set_read_timeout(Some(timeout)).expect("set");
                uninterrupted(|| receiver.recv(&mut [0])).is_ok()
            };
            // Each round takes two off the TTL, so it is used up on the first host or on the second.
            for ttl in [7, 8] {
                match first {
                    IpAddr::V4(_) => sender.set_ttl(ttl),
                    IpAddr::V6(_) => SockRef::from(&sender).set_unicast_hops_v6(ttl),
                }
                .expect("set");
                sender.send_to(b"?", (first, 9)).expect("sent");
                assert!((0..4).all(|_| arrives_within(DEADLINE)), "{first}, TTL {ttl}: too few rounds");
                assert!(!arrives_within(Duration::from_millis(100)), "{first}, TTL {ttl}: the loop goes on");
            }
        }
    });
}

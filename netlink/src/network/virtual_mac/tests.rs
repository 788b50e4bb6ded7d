use std::io::{ErrorKind, Read};

use proptest::prelude::*;

use super::*;
use crate::testns::{DEADLINE, frames, in_namespace, ip, run, runtime, veth};

fn virtual_mac(id: u8, is_ipv4: bool) -> VirtualMac {
    VirtualMac { interface: crate::base::sys::interface_index("eth0").expect("eth0"), id, is_ipv4 }
}

fn sysctl(key: &str) -> String {
    std::fs::read_to_string(format!("/proc/sys/net/{key}")).expect(key).trim().to_owned()
}

fn arp_of_eth0() -> (String, String) {
    (sysctl("ipv4/conf/eth0/arp_ignore"), sysctl("ipv4/conf/eth0/arp_announce"))
}

fn link(name: &str) -> Option<Link> {
    let snapshot = runtime().block_on(async { crate::network::kernel::Kernel::connect()?.snapshot().await });
    snapshot.expect("a snapshot").link(name).cloned()
}

proptest! {
    #[test]
    fn link_name_fits_and_is_unambiguous(interface in 1u32..=i32::MAX as u32, id in 1u8.., is_ipv4: bool) {
        let virtual_mac = VirtualMac { interface, id, is_ipv4 };
        let name = virtual_mac.name();
        prop_assert!(name.len() < libc::IFNAMSIZ, "{name}");
        prop_assert_eq!(VirtualMac::of_name(&name), Some(virtual_mac));
        prop_assert_eq!(VirtualMac::of_name(&format!("{name}0-")), None);
    }

    #[test]
    fn parsing_any_link_name_never_panics(name in "(cyg)?[46-]{0,2}.{0,12}") {
        if let Some(read) = VirtualMac::of_name(&name) {
            prop_assert_eq!(read.name(), name);
        }
    }
}

#[test]
fn link_gets_the_rfc_mac_and_its_removal_restores_the_interface() {
    in_namespace(|| {
        veth("eth0", "eth1");
        for (is_ipv4, mac, address) in
            [(true, "00:00:5e:00:01:33", "192.0.2.100/32"), (false, "00:00:5e:00:02:33", "2001:db8::100/128")]
        {
            let before = arp_of_eth0();
            let wanted = virtual_mac(51, is_ipv4);
            let (name, index) = (wanted.name(), wanted.add(None).expect("made").index);
            assert_eq!(wanted.add(None).expect("it is there").index, index, "made once");
            let made = link(&name).expect("a link");
            assert_eq!((made.index, made.mac.to_string().as_str(), made.up), (index, mac, true));
            assert_eq!(VirtualMac::of(&made), Some(wanted));
            assert_eq!(ip(&format!("-6 address show dev {name}")), "", "no address by itself");
            assert_eq!(sysctl(&format!("ipv4/conf/{name}/rp_filter")), "2");
            if is_ipv4 {
                assert_eq!(arp_of_eth0(), ("1".to_owned(), "2".to_owned()));
            } else {
                assert_eq!(sysctl(&format!("ipv6/conf/{name}/accept_ra")), "0");
                assert_eq!(arp_of_eth0(), before);
            }
            ip(&format!("address add {address} dev {name}"));
            assert_eq!(
                remove(&[name.clone(), "eth1".to_owned()], &Before::new()).expect("removed"),
                1,
                "eth1 is not ours"
            );
            assert_eq!((link(&name), link("eth1").is_some()), (None, true));
            assert_eq!(remove(&[name], &Before::new()).expect("nothing to remove"), 0);
            assert_eq!(arp_of_eth0(), before);
        }
    });
}

#[test]
fn last_removed_link_restores_arp_settings_unless_the_operator_changed_them() {
    in_namespace(|| {
        veth("eth0", "eth1");
        std::fs::write("/proc/sys/net/ipv4/conf/eth0/arp_announce", "1").expect("a sysctl");
        let [one, two] = [51, 52].map(|id| virtual_mac(id, true));
        for one in [one, two] {
            one.add(None).expect("made");
        }
        assert_eq!(arp_of_eth0(), ("1".to_owned(), "2".to_owned()));
        remove(&[one.name()], &Before::new()).expect("removed");
        assert_eq!(arp_of_eth0(), ("1".to_owned(), "2".to_owned()), "the other one needs it");
        remove(&[two.name()], &Before::new()).expect("removed");
        assert_eq!(arp_of_eth0(), ("0".to_owned(), "1".to_owned()));
        one.add(None).expect("made");
        std::fs::write("/proc/sys/net/ipv4/conf/eth0/arp_ignore", "8").expect("a sysctl");
        remove(&[one.name()], &Before::new()).expect("removed");
        assert_eq!(arp_of_eth0(), ("8".to_owned(), "2".to_owned()));
    });
}

#[test]
fn externally_deleted_link_still_restores_the_interface() {
    in_namespace(|| {
        veth("eth0", "eth1");
        let wanted = virtual_mac(51, true);
        let made = wanted.add(None).expect("made");
        let known = Before::from([(wanted.interface, made.before)]);
        ip(&format!("link delete {}", wanted.name()));
        let again = wanted.add(Some(made.before)).expect("made again");
        assert_eq!(again.before, made.before);
        ip(&format!("link delete {}", wanted.name()));
        assert_eq!(arp_of_eth0(), ("1".to_owned(), "2".to_owned()));
        assert_eq!(remove(&[], &known).expect("restored"), 0);
        assert_eq!(arp_of_eth0(), ("0".to_owned(), "0".to_owned()));
    });
}

#[test]
fn foreign_link_is_reported_and_left_alone() {
    in_namespace(|| {
        veth("eth0", "eth1");
        let wanted = virtual_mac(51, true);
        let name = wanted.name();
        ip(&format!("link add {name} type veth peer name peer"));
        let refused = wanted.add(None).expect_err("the name is taken");
        assert!(
            refused.to_string().contains(&format!("the name {name} is taken by no macvlan")),
            "{refused}"
        );
        assert_eq!(remove(std::slice::from_ref(&name), &Before::new()).expect("not ours"), 0);
        assert!(link(&name).is_some());
        ip("link del peer");
        ip(&format!("link add {name} link eth0 type macvlan mode bridge"));
        let refused = wanted.add(None).expect_err("the name is taken");
        assert!(refused.to_string().contains("taken by another macvlan"), "{refused}");
        assert_eq!(remove(std::slice::from_ref(&name), &Before::new()).expect("not ours"), 0);
        assert!(link(&name).is_some());
        ip(&format!("link del {name}"));
        // As keepalived creates it: another name, and the same MAC.
        ip("link add vrrp.51 link eth0 address 00:00:5e:00:01:33 type macvlan mode private");
        ip("link set vrrp.51 up");
        let refused = wanted.add(None).expect_err("the MAC is taken");
        assert!(refused.to_string().contains("has a link with this MAC already"), "{refused}");
        assert_eq!(arp_of_eth0(), ("0".to_owned(), "0".to_owned()), "nothing was changed");
        ip("link del vrrp.51");
        let loopback = VirtualMac { interface: crate::network::kernel::LOOPBACK, ..wanted };
        assert_eq!(loopback.add(None).map_err(|error| error.kind()), Err(ErrorKind::Unsupported));
        let gone = VirtualMac { interface: 9999, ..wanted };
        assert_eq!(gone.add(None).map_err(|error| error.raw_os_error()), Err(Some(libc::ENODEV)));
    });
}

/// For each address the kernel leaves a multicast group, and reports it within a second.
#[test]
fn nothing_leaves_from_the_virtual_mac_when_the_addresses_of_a_silent_link_go() {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_millis(1500);
    in_namespace(|| {
        veth("eth0", "eth1");
        let wanted = virtual_mac(51, false);
        let spoke = |is_silent: bool| {
            let index = wanted.add(None).expect("made").index;
            ip(&format!("address add 2001:db8::100/128 dev {} nodad", wanted.name()));
            // The reports about its creation are over.
            std::thread::sleep(TIMEOUT);
            let mut neighbour = frames("eth1", libc::ETH_P_IPV6 as u16);
            neighbour.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
            if is_silent {
                silence_all(&BTreeSet::from([wanted.name()])).expect("switched off");
                silence(index).expect("again");
                assert_eq!(ip(&format!("-6 address show dev {}", wanted.name())), "", "they went with it");
            } else {
                ip(&format!("address del 2001:db8::100/128 dev {}", wanted.name()));
            }
            let end = std::time::Instant::now() + if is_silent { TIMEOUT } else { DEADLINE };
            let mut frame = [0; 1500];
            let mut spoke = false;
            while !spoke && std::time::Instant::now() < end {
                let heard = neighbour.read(&mut frame);
                spoke |= heard.is_ok_and(|_| frame[6..12] == wanted.mac().0);
            }
            spoke
        };
        assert!(spoke(false), "the kernel has changed, and nobody needs this any more");
        assert!(!spoke(true));
        silence(9999).expect("what is gone is silent");
    });
}

/// From the host.
fn connect(to: &str) {
    let script = format!("exec 3<>{to} && echo hello >&3");
    let done = std::process::Command::new("ip")
        .args(["netns", "exec", "host", "timeout", &DEADLINE.as_secs().to_string(), "bash", "-c", &script])
        .status();
    assert!(done.is_ok_and(|status| status.success()), "{to} cannot be reached");
}

/// A host beside the interface resolves the virtual address to the virtual MAC, whichever side sends the ARP request,
/// and the connection works although the kernel would filter by the route back.
#[test]
fn neighbours_see_the_virtual_mac_alone_and_reach_the_address() {
    in_namespace(|| {
        // `ip netns` writes there; the mount namespace is our own.
        run("mount", "-t tmpfs tmpfs /run");
        run("ip", "netns add host");
        ip("link add eth0 type veth peer name eth0 netns host");
        for line in ["link set eth0 up", "address add 192.0.2.1/24 dev eth0"] {
            ip(line);
        }
        for line in ["link set eth0 up", "address add 192.0.2.9/24 dev eth0"] {
            ip(&format!("-n host {line}"));
        }
        for key in ["all", "default", "eth0"] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{key}/rp_filter"), "1").expect("strict");
        }
        let wanted = virtual_mac(51, true);
        wanted.add(None).expect("made");
        ip(&format!("address add 192.0.2.100/32 dev {}", wanted.name()));
        let entry = || ip("-n host neighbour show 192.0.2.100");
        let listener = std::net::TcpListener::bind("192.0.2.100:0").expect("a listener");
        let port = listener.local_addr().expect("an address").port();
        for _ in 0..5 {
            connect(&format!("/dev/tcp/192.0.2.100/{port}"));
            listener.accept().expect("a connection");
            assert!(entry().contains("00:00:5e:00:01:33"), "{}", entry());
            // This host sends a request in turn, for a reply from the virtual address.
            ip("neighbour flush dev eth0");
        }
        connect("/dev/udp/192.0.2.1/9");
        assert!(!ip("-n host neighbour show 192.0.2.1").contains("00:00:5e:00:01:33"));
        remove(&[wanted.name()], &Before::new()).expect("removed");
    });
}

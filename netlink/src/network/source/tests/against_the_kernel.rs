//! The measured cases in which Linux chooses the virtual address, and those in which it does not: each is set
//! up in a namespace, and the kernel's choice is compared with ours.

use std::cell::Cell;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::process::{Command, Stdio};

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::TestRunner;

use super::ip as addr;
use crate::network::kernel::{Kernel, Snapshot};
use crate::network::source::{NoSource, choose, resolve_route};
use crate::testns::{in_namespace, ip, runtime, settle, veth};

struct Case {
    name: &'static str,
    /// Arguments of `ip`, in order; first those of `address`, then a default route.
    addresses: &'static [&'static str],
    default_route: bool,
    /// Whether the kernel keeps the other addresses of a subnet when the first one is removed.
    promote: bool,
    target: &'static str,
    /// The kernel's choice; `None`: no route.
    kernel: Option<&'static str>,
    /// Ours.
    ours: Option<&'static str>,
}

const OWN: &str = "10.9.0.1";
const ELSEWHERE: &str = "172.16.0.1";
const VIRTUAL: &str = "10.9.0.100";
const OWN6: &str = "fd00::1";
const VIRTUAL6: &str = "fd00::100";

/// The plain case: the target is in the subnet, the kernel chooses the virtual address, and we choose the
/// real one.
const CASE: Case = Case {
    name: "",
    addresses: &[],
    default_route: false,
    promote: false,
    target: "10.9.0.50",
    kernel: Some(VIRTUAL),
    ours: Some(OWN),
};

const VIA_ROUTER: Case = Case { default_route: true, target: "198.51.100.7", ..CASE };
const CASE6: Case = Case { target: "fd00::50", kernel: Some(VIRTUAL6), ours: Some(OWN6), ..CASE };

const CASES: [Case; 15] = [
    Case {
        name: "own, then virtual /24 (secondary)",
        addresses: &["add 10.9.0.1/24 dev eth0", "add 10.9.0.100/24 dev eth0"],
        kernel: Some(OWN),
        ..CASE
    },
    Case {
        name: "own, then virtual /32",
        addresses: &["add 10.9.0.1/24 dev eth0", "add 10.9.0.100/32 dev eth0"],
        kernel: Some(OWN),
        ..CASE
    },
    Case {
        name: "virtual /24 first",
        addresses: &["add 10.9.0.100/24 dev eth0", "add 10.9.0.1/24 dev eth0"],
        ..CASE
    },
    Case {
        name: "virtual /24 first, through a default route",
        addresses: &["add 10.9.0.100/24 dev eth0", "add 10.9.0.1/24 dev eth0"],
        ..VIA_ROUTER
    },
    Case {
        name: "virtual /32 first",
        addresses: &["add 10.9.0.100/32 dev eth0", "add 10.9.0.1/24 dev eth0"],
        kernel: Some(OWN),
        ..CASE
    },
    Case {
        name: "virtual /32 first, through a default route",
        addresses: &["add 10.9.0.100/32 dev eth0", "add 10.9.0.1/24 dev eth0"],
        kernel: Some(OWN),
        ..VIA_ROUTER
    },
    Case {
        name: "own removed without promotion, which takes the virtual one along",
        addresses: &["add 10.9.0.1/24 dev eth0", "add 10.9.0.100/24 dev eth0", "delete 10.9.0.1/24 dev eth0"],
        kernel: None,
        ours: None,
        ..CASE
    },
    Case {
        name: "own removed with promotion, and added again",
        addresses: &[
            "add 10.9.0.1/24 dev eth0",
            "add 10.9.0.100/24 dev eth0",
            "delete 10.9.0.1/24 dev eth0",
            "add 10.9.0.1/24 dev eth0",
        ],
        promote: true,
        ..CASE
    },
    Case {
        name: "own only in another subnet",
        addresses: &["add 172.16.0.1/24 dev eth0", "add 10.9.0.100/24 dev eth0"],
        ours: Some(ELSEWHERE),
        ..CASE
    },
    Case {
        name: "own only on another interface",
        addresses: &["add 172.16.0.1/24 dev eth1", "add 10.9.0.100/24 dev eth0"],
        ours: Some(ELSEWHERE),
        ..CASE
    },
    Case {
        name: "own /32, virtual /24",
        addresses: &["add 10.9.0.1/32 dev eth0", "add 10.9.0.100/24 dev eth0"],
        ..CASE
    },
    Case { name: "only the virtual address", addresses: &["add 10.9.0.100/24 dev eth0"], ours: None, ..CASE },
    Case {
        name: "IPv6, virtual /64 added later",
        addresses: &["add fd00::1/64 dev eth0", "add fd00::100/64 dev eth0"],
        ..CASE6
    },
    Case {
        name: "IPv6, virtual /128 added later",
        addresses: &["add fd00::1/64 dev eth0", "add fd00::100/128 dev eth0"],
        ..CASE6
    },
    Case {
        name: "IPv6, virtual /128 with preferred lifetime 0",
        addresses: &[
            "add fd00::1/64 dev eth0",
            "add fd00::100/128 dev eth0 preferred_lft 0 valid_lft forever",
        ],
        kernel: Some(OWN6),
        ..CASE6
    },
];

/// The source address that `ip route get` reports, which an unbound connection would use.
fn kernels_choice(target: &str) -> Option<IpAddr> {
    let output = Command::new("ip").args(["route", "get", target]).output().expect("ip runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.split_whitespace();
    words.find(|word| *word == "src")?;
    words.next()?.parse().ok()
}

fn is_virtual(address: IpAddr) -> bool {
    [VIRTUAL, VIRTUAL6].map(addr).contains(&address)
}

fn interfaces() -> Snapshot {
    let read = runtime().block_on(async { Kernel::connect().expect("a kernel").interfaces().await });
    read.expect("a snapshot")
}

fn run(case: &Case) {
    veth("eth0", "eth1");
    let promote = if case.promote { "1" } else { "0" };
    for interface in ["all", "eth0"] {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/promote_secondaries");
        std::fs::write(path, promote).expect("a setting");
    }
    case.addresses.iter().for_each(|arguments| drop(ip(&format!("address {arguments}"))));
    if case.default_route {
        ip("route add default via 10.9.0.254");
    }
    settle(&["eth0"]);
    assert_eq!(kernels_choice(case.target), case.kernel.map(addr), "the kernel: {}", case.name);

    let ours = choose(addr(case.target), resolve_route, &interfaces(), &is_virtual);
    match case.ours {
        Some(expected) => assert_eq!(ours, Ok(addr(expected)), "{}", case.name),
        None if case.kernel.is_none() => {
            assert!(matches!(ours, Err(NoSource::NoRoute { .. })), "{}: {ours:?}", case.name);
        }
        None => assert!(matches!(ours, Err(NoSource::OnlyVirtual { .. })), "{}: {ours:?}", case.name),
    }
    ip("link delete eth0");
}

#[test]
fn the_kernel_would_take_the_virtual_address_and_we_do_not() {
    in_namespace(|| {
        CASES.iter().for_each(run);
        let by_kernel = CASES.iter().filter(|case| [Some(VIRTUAL), Some(VIRTUAL6)].contains(&case.kernel));
        println!(
            "{} cases; in {} of them the kernel takes the virtual address",
            CASES.len(),
            by_kernel.count()
        );
    });
}

#[test]
fn an_address_that_we_add_ourselves_never_becomes_the_kernels_choice() {
    in_namespace(|| {
        veth("eth0", "eth1");
        let index = crate::base::sys::interface_index("eth0").expect("eth0");
        runtime().block_on(async {
            let kernel = Kernel::connect().expect("a kernel");
            for virtual_address in [VIRTUAL, VIRTUAL6] {
                assert!(kernel.add_address(index, addr(virtual_address)).await.expect("added"));
            }
            ip("address add 10.9.0.1/24 dev eth0");
            ip("address add fd00::1/64 dev eth0");
        });
        settle(&["eth0"]);
        assert_eq!(kernels_choice("10.9.0.50"), Some(addr(OWN)));
        assert_eq!(kernels_choice("fd00::50"), Some(addr(OWN6)));
    });
}

/// The source address of an unbound connection; `None`: it cannot be made.
fn kernel_source_address(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Nothing is sent.
    let socket = UdpSocket::bind((any, 0)).expect("a socket");
    socket.connect((target, 9)).ok()?;
    Some(socket.local_addr().expect("connected").ip())
}

/// A random configuration of a host. The kernel refuses lines that contradict earlier ones.
const ADDRESSES: [&str; 9] = [
    "address add 10.9.0.1/24 dev eth0",
    "address add 10.9.0.100/24 dev eth0",
    "address add 10.9.0.50/24 dev eth0",
    "address add 10.9.0.51/32 dev eth0",
    "address add 172.16.0.1/24 dev eth1",
    "address add 10.200.0.1/32 dev lo",
    "address add fd00::1/64 dev eth0 nodad",
    "address add fd00::100/64 dev eth0 nodad",
    "address add fd00:1::1/64 dev eth1 nodad",
];
const ROUTES: [&str; 12] = [
    "route add default via 10.9.0.254",
    "route add default via 172.16.0.254 metric 5",
    "route add 10.77.0.0/16 via 10.9.0.254 src 10.9.0.50",
    "route add 10.77.0.0/24 via 10.9.0.254 src 10.9.0.100",
    "route add 10.77.0.0/24 via 172.16.0.254 src 10.200.0.1 table 7",
    "route add 10.9.0.0/24 dev eth0 src 10.9.0.51 table 7",
    "route add unreachable 198.51.100.0/24",
    "route add throw 10.77.0.0/24 table 8",
    "-6 route add default via fd00::fe",
    "-6 route add fd77::/64 via fd00::fe src fd00::1",
    "-6 route add fd77::/64 via fd00:1::fe table 7",
    "-6 route add fd00::/64 dev eth1 table 8",
];
const RULES: [&str; 7] = [
    "rule add to 10.77.0.0/16 table 7 priority 100",
    "rule add to 10.9.0.0/24 table 7 priority 101",
    "rule add table 8 priority 102",
    "rule add to 198.51.100.0/24 prohibit priority 103",
    "-6 rule add to fd77::/64 table 7 priority 104",
    "-6 rule add table 8 priority 105",
    "rule add from 10.9.0.1 table 7 priority 106",
];
const TARGETS: [&str; 6] = ["10.9.0.77", "10.77.0.9", "10.77.3.9", "198.51.100.7", "fd00::77", "fd77::9"];

/// Runs all `ip` commands; some may fail.
fn told(lines: &[&str]) {
    let ip = Command::new("ip")
        .args(["-force", "-batch", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut ip = ip.expect("ip runs");
    ip.stdin.take().expect("its input").write_all(lines.join("\n").as_bytes()).expect("it reads");
    ip.wait().expect("it ends");
}

fn any_of(lines: &'static [&'static str]) -> impl Strategy<Value = Vec<&'static str>> {
    subsequence(lines, 0..=lines.len()).prop_shuffle()
}

#[test]
fn source_matches_the_kernels_choice_unless_that_is_virtual() {
    in_namespace(|| {
        veth("eth0", "eth1");
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) };
        let host = (any_of(&ADDRESSES), any_of(&ROUTES), any_of(&RULES), select(&TARGETS[..]));
        let alike = Cell::new(0);
        let compared = TestRunner::new(config).run(&host, |(addresses, routes, rules, target)| {
            let clean = ["address flush dev eth0 scope global", "address flush dev eth1 scope global"];
            let clean = [&clean[..], &["address flush dev lo scope global", "route flush table 7"]].concat();
            let clean =
                [&clean[..], &["route flush table 8", "-6 route flush table 7", "-6 route flush table 8"]];
            told(&clean.concat());
            told(&["route flush table main", "-6 route flush table main"]);
            let old: Vec<String> = RULES.iter().map(|rule| rule.replace("add", "delete")).collect();
            told(&old.iter().map(String::as_str).collect::<Vec<_>>());
            told(&[addresses, routes, rules].concat());
            let target = addr(target);
            // A link-local address cannot be the source for a target beyond the link.
            let kernels = kernel_source_address(target)
                .filter(|own| !own.is_unspecified() && !crate::network::source::is_link_local(*own));
            let ours = choose(target, resolve_route, &interfaces(), &is_virtual);
            match kernels {
                None => prop_assert!(!ours.is_ok_and(is_virtual)),
                Some(kernels) if is_virtual(kernels) => prop_assert!(!ours.is_ok_and(is_virtual)),
                Some(kernels) => {
                    alike.set(alike.get() + 1);
                    prop_assert_eq!(ours, Ok(kernels));
                }
            }
            Ok(())
        });
        compared.expect("alike");
        assert!(alike.get() > 10, "the kernel has refused nearly everything");
    });
}

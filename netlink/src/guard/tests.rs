mod state;

use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{DeathNotice, Guard, HELD_MAX, RESIGNATION_MAX, Resignation, lines, notice_hash_of, run};
use crate::network::kernel::Kernel;
use crate::network::virtual_mac::VirtualMac;
use crate::sockets::announce::Announcer;
use crate::sockets::capture::{Capture, FRAME_MAX};
use crate::testns::{DEADLINE, in_namespace, ip, run as program, runtime, uninterrupted, veth};

/// The environment variable with the role of a child process of these tests.
const ROLE: &str = "CYGNET_TEST_GUARD_ROLE";
/// The port to which the guard of a test sends its death notice.
const PEER: &str = "CYGNET_TEST_GUARD_PEER";
const HELD: &str = "10.9.0.100";
/// An address on a link of its own.
const LINKED: &str = "10.9.0.101";
const HELD6: &str = "fd00::100";
/// How long a dead node's address may stay.
const GONE_WITHIN: Duration = Duration::from_millis(100);
/// A busy kernel takes some 200 ms to close this many packet sockets, and an idle one a few.
const SLOW: usize = 18;
const LEASE: Duration = Duration::from_secs(1);

/// The arguments that make this test binary run one of the two helpers.
fn helper(name: &str) -> [String; 4] {
    [format!("guard::tests::{name}"), "--exact".into(), "--ignored".into(), "--nocapture".into()]
}

fn spawn_guard() -> Guard {
    let words = helper("helper_the_guard_itself");
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    Guard::spawn(Path::new("/proc/self/exe"), &words).expect("a guard")
}

#[test]
#[ignore = "the guard of the other tests, no test by itself"]
fn helper_the_guard_itself() {
    if std::env::var_os(ROLE).is_some() {
        run().expect("a guard's life");
    }
}

/// Adds both addresses under a guard, reports it on standard output, and then acts by its role.
#[test]
#[ignore = "the node of the other tests, no test by itself"]
fn helper_a_node() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let index = crate::base::sys::interface_index("eth0").expect("eth0");
    let mut slow = Vec::new();
    if role == "slow" {
        crate::process::descriptors::reserve().expect("reserved");
    }
    let mut guard = spawn_guard();
    runtime().block_on(async {
        let kernel = Kernel::connect().expect("a kernel");
        for address in [HELD, HELD6].map(addr) {
            guard.hold(index, address).expect("told");
            kernel.add_address(index, address).await.expect("added");
        }
    });
    if role == "respawn" {
        program("kill", &format!("-KILL {}", guard.pid()));
        wait_until("the loss is noticed", || !guard.alive());
        guard.respawn().expect("another guard");
    }
    if role == "lease" {
        guard.lease(LEASE).expect("told");
    }
    if role == "resign-lease" {
        guard.resign(resignation(1)).expect("told");
        guard.lease(LEASE).expect("told");
    }
    if role == "word" {
        register_death_notice(&mut guard);
    }
    if role == "link" {
        make_a_link(&mut guard, index);
    }
    if role == "resign" {
        guard.resign(resignation(1)).expect("told");
        guard.resign(resignation(2)).expect("told");
        program("kill", &format!("-KILL {}", guard.pid()));
        wait_until("the loss is noticed", || !guard.alive());
        guard.respawn().expect("another guard, which must know them too");
        guard.unresign(&resignation(1)).expect("told");
    }
    if role == "slow" {
        slow.extend((0..SLOW).map(|_| Announcer::open("eth0").expect("a packet socket")));
    }
    if role == "cede" {
        guard.lease(LEASE).expect("sent");
        let (pid, _ceded) = (guard.pid(), guard.cede());
        println!("\nready {pid}");
        loop {
            std::thread::park();
        }
    }
    println!("\nready {}", guard.pid());
    match role.as_str() {
        "bye" => guard.bye().expect("good-bye"),
        "drop" => drop(guard),
        "lease" => loop {
            std::thread::sleep(LEASE / 25);
            guard.lease(LEASE).expect("told");
        },
        _ => loop {
            std::thread::park();
        },
    }
    // Runs until the test closes the input. The guard alone is responsible for what happens meanwhile.
    let _ = io::stdin().read_line(&mut String::new());
}

fn register_death_notice(guard: &mut Guard) {
    let last = DeathNotice::new().expect("random");
    let peer = std::env::var(PEER).expect("a peer").parse().expect("an address");
    let own = "10.9.0.1:7300".parse().expect("an address");
    guard.set_death_notice(&last, own, &[peer]).expect("told");
    let notice_hash: String = last.notice_hash().iter().map(|byte| format!("{byte:02x}")).collect();
    println!("\nseal {notice_hash}");
    let hung = guard.pid();
    program("kill", &format!("-KILL {hung}"));
    wait_until("the loss is noticed", || !guard.alive());
    guard.respawn().expect("another guard, which must know the word too");
}

fn make_a_link(guard: &mut Guard, index: u32) {
    let virtual_mac = VirtualMac { interface: index, id: 51, is_ipv4: true };
    guard.link(&virtual_mac.name()).expect("told");
    guard.link("eth1").expect("told, although it is not ours");
    let made = virtual_mac.add(None).expect("made");
    guard.hold(made.index, addr(LINKED)).expect("told");
    ip(&format!("address add {LINKED}/32 dev {}", virtual_mac.name()));
    program("kill", &format!("-KILL {}", guard.pid()));
    wait_until("the loss is noticed", || !guard.alive());
    guard.respawn().expect("another guard, which must know it too");
}

struct Node {
    process: Child,
    guard: u32,
    notice_hash: String,
}

/// Starts the node of a test in its own process group, and waits until it holds its addresses.
fn node(role: &str) -> Node {
    veth("eth0", "eth1");
    ip("address add 10.9.0.1/24 dev eth0");
    node_here(role, "")
}

fn node_here(role: &str, peer: &str) -> Node {
    let mut process = Command::new("/proc/self/exe")
        .args(helper("helper_a_node"))
        .env(ROLE, role)
        .env(PEER, peer)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn()
        .expect("a node");
    let output = BufReader::new(process.stdout.take().expect("its output"));
    let mut lines = output.lines().map(|line| line.expect("text"));
    let mut notice_hash = String::new();
    let guard = lines.find_map(|line| {
        if let Some(said) = line.strip_prefix("seal ") {
            notice_hash = said.to_owned();
        }
        line.strip_prefix("ready ").map(|pid| pid.parse().expect("a number"))
    });
    Node { process, guard: guard.expect("a node that is ready"), notice_hash }
}

fn addr(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn is_held() -> bool {
    let shown = ip("-oneline address show dev eth0");
    [" 10.9.0.100/32 ", " fd00::100/128 "].iter().any(|address| shown.contains(address))
}

fn runs(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "not within {DEADLINE:?}: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Checks that the addresses are removed, that those of the operator stay, and that the guard ends. Returns
/// how long the addresses stayed.
fn expect_cleaned(guard: u32) -> Duration {
    let start = Instant::now();
    wait_until("the dead node's addresses are gone", || !is_held());
    let stayed = start.elapsed();
    assert!(ip("address show dev eth0").contains("10.9.0.1/24"), "the operator's address stays");
    wait_until("the guard is gone", || !runs(guard));
    stayed
}

#[test]
fn a_node_killed_with_9_leaves_no_link_with_a_virtual_mac_and_the_interface_as_it_was() {
    in_namespace(|| {
        let ignores = || fs::read_to_string("/proc/sys/net/ipv4/conf/eth0/arp_ignore").expect("a sysctl");
        let mut node = node("link");
        assert!(ip("link show").contains("00:00:5e:00:01:33") && ignores() == "1\n");
        node.process.kill().expect("kill -9");
        wait_until("the link is gone", || !ip("link show").contains("00:00:5e:00:01:33"));
        wait_until("the guard is gone", || !runs(node.guard));
        node.process.wait().expect("reaped");
        assert_eq!(ignores(), "0\n");
        assert!(ip("link show").contains("eth1"), "what is not ours stays");
    });
}

/// Checks that the addresses of a killed node of this role are removed in time. One attempt must succeed:
/// a busy machine is often slow, but a slow guard always is.
fn expect_gone_in_time(role: &str) {
    wait_until("one attempt is in time", || {
        let mut node = node(role);
        assert!(is_held());
        node.process.kill().expect("kill -9");
        let stayed = expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
        ip("link delete eth0");
        println!("the addresses stayed for {stayed:?}");
        stayed < GONE_WITHIN
    });
}

#[test]
fn a_dead_nodes_addresses_are_gone_within_a_tenth_of_a_second() {
    in_namespace(|| expect_gone_in_time("hold"));
}

/// A busy kernel takes 8 to 16 ms for each packet socket of a dead process. The addresses must not wait for
/// that.
#[test]
fn a_dead_nodes_addresses_do_not_wait_until_the_kernel_has_closed_its_packet_sockets() {
    in_namespace(|| expect_gone_in_time("slow"));
}

#[test]
fn a_node_killed_with_9_leaves_no_address_behind() {
    in_namespace(|| {
        let mut node = node("hold");
        ip("address add 10.9.0.100/24 dev eth0");
        assert!(is_held() && runs(node.guard));
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        assert!(ip("address show dev eth0").contains("10.9.0.100/24"), "the operator's /24 of it stays");
        node.process.wait().expect("reaped");
    });
}

/// The datagrams that a peer receives within a short while. The notice is sent several times.
fn heard(peer: &UdpSocket) -> Option<String> {
    let mut buffer = [0; 64];
    let length = uninterrupted(|| peer.recv(&mut buffer)).ok()?;
    let notice_hash = notice_hash_of(&buffer[..length]).expect("a last word");
    Some(notice_hash.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[test]
fn death_notice_is_sent_only_after_the_addresses_are_gone() {
    in_namespace(|| {
        veth("eth0", "eth1");
        ip("address add 10.9.0.1/24 dev eth0");
        let peer = UdpSocket::bind("10.9.0.1:0").expect("a socket");
        peer.set_read_timeout(Some(Duration::from_millis(200))).expect("set");
        let mut node = node_here("word", &peer.local_addr().expect("bound").to_string());
        assert_eq!(heard(&peer), None, "it lives");
        peer.set_read_timeout(Some(DEADLINE)).expect("set");
        node.process.kill().expect("kill -9");
        let start = Instant::now();
        assert_eq!(heard(&peer), Some(node.notice_hash.clone()));
        println!("heard {:?} after the kill", start.elapsed());
        assert!(!is_held(), "first the addresses");
        assert_eq!(heard(&peer), Some(node.notice_hash), "said again: a datagram may be lost");
        wait_until("the guard is gone", || !runs(node.guard));
        node.process.wait().expect("reaped");
    });
}

/// The advertisement that the guard of a test sends for a dead node.
fn resignation(last: u8) -> Resignation {
    let payload = vec![0x31, 51, 0, 1, 0, 100, 0xab, last, 10, 9, 0, 100];
    let (source, destination) = (addr("10.9.0.1"), addr("224.0.0.18"));
    Resignation { interface: "eth0".into(), source, destination, payload, mac: None }
}

#[test]
fn a_dead_nodes_guard_sends_its_resignation_when_the_addresses_are_gone_and_not_before() {
    in_namespace(|| {
        let mut node = node("resign");
        runtime().block_on(async {
            let peer = Capture::open("eth1").expect("a capture");
            let mut buffer = [0; FRAME_MAX];
            let quiet = tokio::time::timeout(Duration::from_millis(200), peer.next(&mut buffer)).await;
            assert!(quiet.is_err(), "it lives");
            node.process.kill().expect("kill -9");
            let start = Instant::now();
            let frame = tokio::time::timeout(DEADLINE, peer.next(&mut buffer)).await;
            println!("heard {:?} after the kill", start.elapsed());
            let frame = frame.expect("in time").expect("a frame");
            assert!(!is_held(), "first the addresses");
            let packet = crate::wire::ip::parse(frame.bytes).expect("an IP packet");
            let Resignation { source, destination, payload, .. } = resignation(2);
            assert_eq!((packet.source, packet.destination, packet.hop_limit), (source, destination, 255));
            assert_eq!(packet.payload, payload, "the one that was not taken back");
        });
        wait_until("the guard is gone", || !runs(node.guard));
        node.process.wait().expect("reaped");
    });
}

#[test]
fn a_frozen_nodes_resignation_is_forgotten_with_its_addresses() {
    in_namespace(|| {
        let mut node = node("resign-lease");
        // The lease expires, because the node does not renew it.
        wait_until("the addresses are gone", || !is_held());
        runtime().block_on(async {
            let peer = Capture::open("eth1").expect("a capture");
            node.process.kill().expect("kill -9");
            wait_until("the guard is gone", || !runs(node.guard));
            let mut buffer = [0; FRAME_MAX];
            let quiet = tokio::time::timeout(Duration::from_millis(200), peer.next(&mut buffer)).await;
            assert!(quiet.is_err(), "another may hold the address by now");
        });
        node.process.wait().expect("reaped");
    });
}

#[test]
fn resignations_are_bounded() {
    let mut guard = Guard::spawn(Path::new("/bin/cat"), &[]).expect("a reader");
    let long = |last: u8| Resignation { payload: vec![last; RESIGNATION_MAX], ..resignation(0) };
    let taken = (0..=u8::MAX).take_while(|last| guard.resign(long(*last)).is_ok()).count();
    assert!((20..30).contains(&taken), "{taken}");
    guard.resign(long(0)).expect("one that is there already");
    let over = Resignation { payload: vec![0; RESIGNATION_MAX + 1], ..resignation(0) };
    guard.unresign(&long(0)).expect("told");
    assert_eq!(guard.resign(over).expect_err("too long").kind(), ErrorKind::QuotaExceeded);
    guard.respawn().expect("an empty pipe takes them all");
}

#[test]
fn the_guard_survives_a_kill_of_the_nodes_whole_group() {
    in_namespace(|| {
        let mut node = node("hold");
        assert!(is_held() && runs(node.guard));
        program("kill", &format!("-KILL -- -{}", node.process.id()));
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
    });
}

#[test]
fn death_is_noticed_while_another_process_keeps_the_pipe_open() {
    in_namespace(|| {
        let mut node = node("hold");
        let pipe = fs::read_link(format!("/proc/{}/fd/0", node.guard)).expect("the guard's input");
        let files = fs::read_dir(format!("/proc/{}/fd", node.process.id())).expect("the node's files");
        let mut files = files.map(|file| file.expect("a file").path());
        let end = files.find(|file| fs::read_link(file).is_ok_and(|link| link == pipe)).expect("the pipe");
        let kept = fs::File::options().write(true).open(end).expect("the pipe's other end");
        assert!(is_held() && runs(node.guard));
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
        drop(kept);
    });
}

#[test]
fn termination_signals_do_not_end_the_guard() {
    in_namespace(|| {
        let mut node = node("hold");
        wait_until("it ignores them", || {
            let status = fs::read_to_string(format!("/proc/{}/status", node.guard)).expect("a guard");
            let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
            // SIGHUP 1, SIGINT 2, SIGTERM 15.
            let wanted = 1 | 1 << 1 | 1 << 14;
            u64::from_str_radix(ignored.trim(), 16).expect("a mask") & wanted == wanted
        });
        for signal in ["HUP", "INT", "TERM"] {
            program("kill", &format!("-{signal} {}", node.guard));
        }
        assert!(is_held() && runs(node.guard));
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
    });
}

#[test]
fn after_a_good_bye_the_guard_touches_nothing() {
    in_namespace(|| {
        let mut node = node("bye");
        wait_until("the guard is gone", || !runs(node.guard));
        assert!(is_held());
        node.process.kill().expect("kill -9");
        node.process.wait().expect("reaped");
        assert!(is_held());
    });
}

#[test]
fn a_dropped_handle_counts_as_a_death() {
    in_namespace(|| {
        let mut node = node("drop");
        expect_cleaned(node.guard);
        node.process.kill().expect("kill -9");
        node.process.wait().expect("reaped");
    });
}

#[test]
fn a_dead_guard_is_noticed_and_its_successor_knows_what_is_held() {
    in_namespace(|| {
        let mut node = node("respawn");
        assert!(is_held(), "the guard's own death removes nothing");
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
    });
}

/// Repeats the signal, because whatever pauses and continues all processes would continue the node too.
fn freeze_until_cleaned(node: &Node) {
    wait_until("the frozen node's addresses are gone", || {
        program("kill", &format!("-STOP {}", node.process.id()));
        !is_held()
    });
}

#[test]
fn a_frozen_node_loses_its_addresses_when_its_lease_ends() {
    in_namespace(|| {
        let mut node = node("lease");
        let start = Instant::now();
        while start.elapsed() < LEASE * 2 {
            assert!(is_held(), "a renewed lease is good");
            std::thread::sleep(Duration::from_millis(5));
        }
        freeze_until_cleaned(&node);
        assert!(runs(node.guard));
        program("kill", &format!("-CONT {}", node.process.id()));
        ip("address add 10.9.0.100/32 dev eth0");
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
    });
}

#[test]
fn a_guard_that_has_ceded_removes_no_address() {
    in_namespace(|| {
        let mut node = node("cede");
        std::thread::sleep(LEASE * 2);
        assert!(is_held() && runs(node.guard), "the lease has ended with the hand-over");
        node.process.kill().expect("kill -9");
        wait_until("the guard is gone", || !runs(node.guard));
        assert!(is_held());
        node.process.wait().expect("reaped");
    });
}

#[test]
fn guard_frozen_with_its_node_waits_for_one_renewal() {
    in_namespace(|| {
        let mut node = node("lease");
        let both = |signal: &str| program("kill", &format!("-{signal} {} {}", node.process.id(), node.guard));
        both("STOP");
        std::thread::sleep(LEASE * 2);
        // The guard is frozen first, as an unfortunate scheduler would do.
        program("kill", &format!("-CONT {}", node.guard));
        std::thread::sleep(LEASE / 20);
        program("kill", &format!("-CONT {}", node.process.id()));
        let start = Instant::now();
        while start.elapsed() < LEASE * 2 {
            assert!(is_held(), "the whole machine stood still, not the node");
            std::thread::sleep(Duration::from_millis(5));
        }
        // The node alone does not continue: it has one more lease, and renews no further one.
        both("STOP");
        std::thread::sleep(LEASE * 2);
        program("kill", &format!("-CONT {}", node.guard));
        freeze_until_cleaned(&node);
        node.process.kill().expect("kill -9");
        wait_until("the guard is gone", || !runs(node.guard));
        node.process.wait().expect("reaped");
    });
}

#[test]
fn guard_gets_the_highest_allowed_priority() {
    in_namespace(|| {
        let mut node = node("hold");
        let allowed = std::thread::spawn(crate::process::scheduling::make_urgent).join().expect("no panic");
        assert!(
            matches!(allowed, Ok(crate::process::scheduling::Urgency::RealTime)),
            "the test needs real-time scheduling"
        );
        let threads = || fs::read_dir(format!("/proc/{}/task", node.guard)).expect("threads").flatten();
        let policy = |stat: String| {
            let (_, rest) = stat.rsplit_once(')').expect("a name in brackets");
            // Field 41 of proc(5): SCHED_RR.
            rest.split_whitespace().nth(38) == Some("2")
        };
        wait_until("one of its threads is urgent", || {
            threads().any(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(policy))
        });
        node.process.kill().expect("kill -9");
        expect_cleaned(node.guard);
        node.process.wait().expect("reaped");
    });
}

/// Runs a guard whose input stays open, as it would if the node had left a child behind.
fn guard_with_open_input() -> Child {
    let guard = Command::new("/proc/self/exe")
        .args(helper("helper_the_guard_itself"))
        .env(ROLE, "guard")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn();
    guard.expect("a guard")
}

#[test]
fn death_before_the_guard_starts_is_detected() {
    in_namespace(|| {
        veth("eth0", "eth1");
        ip("address add 10.9.0.100/32 dev eth0");
        let index = crate::base::sys::interface_index("eth0").expect("eth0");
        let mut guard = guard_with_open_input();
        let mut input = guard.stdin.take().expect("its input");
        // Process 1 is alive, but not the guard's parent: the number was reused.
        // In a single write, because a guard that has only read the first line has nothing to remove, and
        // ends.
        let told = lines::parent(1) + &lines::hold(index, addr(HELD));
        input.write_all(told.as_bytes()).expect("written");
        wait_until("the address is gone", || !is_held());
        assert!(guard.wait().expect("its end").success());
        drop(input);
    });
}

#[test]
fn full_pipe_fails_instead_of_blocking() {
    in_namespace(|| {
        let words = helper("helper_the_guard_itself");
        let script = format!("{ROLE}=guard exec /proc/{}/exe {}", std::process::id(), words.join(" "));
        let mut guard = Guard::spawn(Path::new("/bin/sh"), &["-c", &script]).expect("a guard");
        program("kill", &format!("-STOP {}", guard.pid()));
        let full = (0..50_000).find_map(|_| guard.hold(1, addr(HELD)).err());
        assert_eq!(full.expect("the pipe ends somewhere").kind(), ErrorKind::WouldBlock);
        assert!(guard.alive(), "stopped is not gone");
        let stopped = guard.pid();
        guard.respawn().expect("another guard");
        wait_until("the old guard has ended", || !runs(stopped));
        assert!(guard.alive());
        guard.hold(1, addr(HELD)).expect("told");
        guard.bye().expect("good-bye");
    });
}

#[test]
fn a_guard_that_cannot_start_or_is_gone_is_an_error() {
    Guard::spawn(Path::new("/nonexistent"), &[]).expect_err("no program");
    let mut guard = Guard::spawn(Path::new("/bin/cat"), &[]).expect("a reader");
    program("kill", &format!("-KILL {}", guard.pid()));
    wait_until("its end is noticed", || !guard.alive());
    assert_eq!(guard.hold(1, addr(HELD)).expect_err("nobody reads").kind(), ErrorKind::BrokenPipe);
    guard.respawn().expect("started again");
    assert!(guard.alive(), "this one reads");
}

#[test]
fn a_guard_holds_a_bounded_number_of_addresses() {
    let mut guard = Guard::spawn(Path::new("/bin/cat"), &[]).expect("a reader");
    for index in 0..HELD_MAX {
        guard.hold(u32::try_from(index).expect("small"), addr(HELD6)).expect("told");
    }
    let over = guard.hold(u32::MAX, addr(HELD6)).expect_err("one too many");
    assert_eq!(over.kind(), ErrorKind::QuotaExceeded);
    guard.hold(0, addr(HELD6)).expect("one that is held already");
    guard.release(0, addr(HELD6)).expect("told");
    guard.hold(u32::MAX, addr(HELD6)).expect("there is room again");
    guard.respawn().expect("an empty pipe takes them all");
}

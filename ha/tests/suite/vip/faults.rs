//! Faults of a node: death, freezing, foreign routers, a busy machine.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::time::{Duration, Instant};

use cygnet_ha::vip::Role;

use super::lab::{Lab, TAKEOVER, VIP, VIP_TWO, in_lab, wait};
use super::stranger::Stranger;

#[test]
fn deleted_address_is_restored_and_a_foreign_claim_gets_a_response() {
    in_lab("faults::deleted_address_is_restored_and_a_foreign_claim_gets_a_response", || {
        let mut lab = Lab::new(&["a"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");

        lab.ip("-n a addr del 192.0.2.100/32 dev eth0");
        wait("it is added again", || lab.has("a"));
        wait("a says so", || lab.says("a", "another program removed it"));

        // A host that believes another node: the claim of a worse one heals it.
        wait("the announcements of the take-over are out", || lab.view("a").role_age_ms > 1_500);
        lab.ask();
        lab.believe("02:00:00:00:00:99");
        let stranger = Stranger::new();
        stranger.claim(50);
        wait("the holder announces", || lab.neighbour() == lab.mac("a"));
        wait("the operator is told", || lab.says("a", "192.0.2.254 claims 192.0.2.100 as well"));
        // One claim counts for two intervals only.
        wait("both are shown", || {
            stranger.claim(50);
            lab.view("a").rivals == [lab.address("a"), stranger.source()]
        });
        assert_eq!(lab.view("a").role, Role::Active);

        // A better router gets the address.
        wait("a gives way", || {
            stranger.claim(200);
            lab.view("a").role == Role::Standby && !lab.has("a")
        });
        lab.wait_for_holder("a");
        wait("the stranger is forgotten", || lab.view("a").rivals.is_empty());
    });
}

#[test]
fn a_killed_node_leaves_no_address_and_a_frozen_one_neither() {
    in_lab("faults::a_killed_node_leaves_no_address_and_a_frozen_one_neither", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 300 preempt");
        lab.start("b", "hold 100 300 preempt");
        lab.wait_for_holder("a");
        wait("b follows", || lab.view("b").role == Role::Standby);

        // The guard dies first, and is started again.
        lab.kill_children("a");
        wait("a new guard", || lab.says("a", "guard process had exited"));
        assert_eq!(lab.view("a").role, Role::Active);

        let begin = Instant::now();
        lab.signal("a", "KILL");
        wait("the guard takes the address away", || !lab.has("a"));
        println!("removed {} ms after the kill", begin.elapsed().as_millis());
        lab.wait_for_holder("b");
        println!("taken over {} ms after the kill", begin.elapsed().as_millis());

        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        wait("b follows", || lab.view("b").role == Role::Standby);
        let begin = Instant::now();
        lab.signal("a", "STOP");
        lab.wait_for_holder("b");
        println!("exactly one holder {} ms after the freeze", begin.elapsed().as_millis());
        // Longer than Active_Down_Interval (1,024 ms) after its timer: a shorter pause would not count.
        lab.stays_holder("b", TAKEOVER);
        lab.signal("a", "CONT");
        wait("a notices", || lab.says("a", "this process did not run"));
        lab.wait_for_holder("a");
    });
}

#[test]
fn frozen_lone_node_restores_the_address_and_reports_the_cause() {
    in_lab("faults::frozen_lone_node_restores_the_address_and_reports_the_cause", || {
        let mut lab = Lab::new(&["a"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        lab.signal("a", "STOP");
        wait("the guard takes the address away", || !lab.has("a"));
        let begin = Instant::now();
        lab.signal("a", "CONT");
        wait("it is back", || lab.has("a"));
        println!("back {} ms after it woke", begin.elapsed().as_millis());
        wait("the operator is told", || lab.says("a", "because this process did not run for"));
        assert!(!lab.says("a", "another program"), "{:?}", lab.events("a"));
        assert!(!lab.says("a", "gives up"), "{:?}", lab.events("a"));
        wait("hosts know it", || {
            lab.ask();
            lab.neighbour() == lab.mac("a")
        });
    });
}

#[test]
fn an_address_left_behind_by_node_and_guard_is_removed_by_the_next_start() {
    in_lab("faults::an_address_left_behind_by_node_and_guard_is_removed_by_the_next_start", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 1000 preempt");
        lab.wait_for_holder("a");
        // Frozen first, so that it starts no other guard; killed before its lease of 4 s runs out.
        lab.signal("a", "STOP");
        lab.kill_children("a");
        lab.signal("a", "KILL");
        lab.start("b", "hold 100 300 preempt");
        wait("b holds it", || lab.view("b").address_present);
        assert!(lab.has("a"), "nobody was left to remove it");
        lab.start("a", "hold 50 300 preempt");
        lab.wait_for_holder("b");
        wait("a says so", || lab.says("a", "an earlier process of Cygnet left it there"));
        // Without our mark the address belongs to another program, and stays.
        lab.ip("-n a addr add 192.0.2.100/32 dev eth0");
        wait("a is surprised", || lab.says("a", "it is left alone"));
        assert!(lab.has("a"));
    });
}

#[test]
fn stray_address_is_reported_with_its_removal_command() {
    in_lab("faults::stray_address_is_reported_with_its_removal_command", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        for command in [
            "addr add 192.0.2.100/24 dev eth0",
            "link add vrrp.51 link eth0 type macvlan",
            "link set vrrp.51 up",
            "addr add 192.0.2.100/32 dev vrrp.51",
            "link set lo up",
            "addr add 192.0.2.100/32 dev lo",
        ] {
            lab.ip(&format!("-n b {command}"));
        }
        lab.start("b", "hold 100 300 preempt");
        wait("b tells of one", || lab.says("b", "ip address del 192.0.2.100/24 dev eth0"));
        wait("b tells of the other", || lab.says("b", "ip address del 192.0.2.100/32 dev vrrp.51"));
        assert!(!lab.says("b", "dev lo"), "no neighbour finds it there: {:?}", lab.events("b"));
    });
}

#[test]
fn a_process_that_takes_over_and_dies_leaves_the_address_until_its_guard_is_armed() {
    in_lab("faults::a_process_that_takes_over_and_dies_leaves_the_address_until_its_guard_is_armed", || {
        let mut lab = Lab::new(&["a"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        let die = |lab: &mut Lab, is_armed: bool| {
            lab.start_beside("a", "new", "hold 150 300 preempt succeeds");
            wait("both hold it", || lab.view("new").role == Role::Active && lab.view("new").address_present);
            if is_armed {
                lab.tell("new", "arm");
                wait("its guard is armed", || lab.says("new", "armed"));
            }
            let guard = lab.children("new");
            lab.signal("new", "KILL");
            // A zombie has no command line either.
            let is_gone =
                |pid: &String| std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
            wait("its guard has ended", || guard.iter().all(is_gone));
        };
        die(&mut lab, false);
        assert!(lab.has("a") && !lab.says("a", "another program removed it"), "{:?}", lab.events("a"));
        die(&mut lab, true);
        wait("its guard took the address away", || lab.says("a", "another program removed it"));
    });
}

#[test]
fn a_flood_of_claims_and_junk_moves_nothing() {
    in_lab("faults::a_flood_of_claims_and_junk_moves_nothing", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 300 preempt");
        lab.start("b", "hold 100 300 preempt");
        lab.wait_for_holder("a");
        let stranger = Stranger::new();
        let mut sent = 0;
        let begin = Instant::now();
        while sent <= 2_000 || begin.elapsed() < Duration::from_secs(2) {
            for priority in [0, 1, 50, 120] {
                stranger.claim(priority);
                stranger.junk(priority);
            }
            sent += 8;
            if sent % 800 == 0 {
                assert!(lab.has("a"), "{:?}", lab.events("a"));
            }
            std::thread::sleep(Duration::from_micros(500));
        }
        let view = lab.view("a");
        println!("{sent} packets, {} valid, {} adverts sent", view.adverts_heard, view.adverts_sent);
        assert_eq!(lab.view("a").role, Role::Active);
        assert!(!lab.says("a", "gives up"), "{:?}", lab.events("a"));
        assert!(view.adverts_sent < 200 * begin.elapsed().as_secs(), "responses are bounded");
        assert!(lab.events("a").len() < 60, "so are events: {:?}", lab.events("a"));
        lab.wait_for_holder("a");
    });
}

#[test]
fn the_election_thread_runs_in_real_time_where_that_is_allowed() {
    in_lab("faults::the_election_thread_runs_in_real_time_where_that_is_allowed", || {
        let mut lab = Lab::new(&["a"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        let allowed = Command::new("chrt").args(["--rr", "5", "true"]).output().expect("chrt is installed");
        let threads = lab.real_time_threads("a");
        assert_eq!(threads.iter().any(|name| name == "vip"), allowed.status.success(), "{threads:?}");
    });
}

/// Needs a machine whose host never withholds a processor for 50 ms.
#[test]
#[ignore = "make matrix"]
fn elections_at_twenty_milliseconds_are_stable_on_a_busy_machine() {
    in_lab("faults::elections_at_twenty_milliseconds_are_stable_on_a_busy_machine", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 20 preempt");
        lab.start("b", "hold 100 20 preempt");
        lab.wait_for_holder("a");
        lab.wait_for_follower("b", lab.address("a"));
        assert!(!lab.says("a", "is not scheduled in real time"), "the test needs real-time scheduling");
        let busy = || Command::new("sh").args(["-c", "while :; do :; done"]).spawn().expect("a shell");
        let mut loops: Vec<_> = (0..4).map(|_| busy()).collect();
        let begun = lab.events("b").len();
        std::thread::sleep(Duration::from_secs(3));
        for busy in &mut loops {
            busy.kill().expect("it runs");
            busy.wait().expect("it ends");
        }
        assert_eq!(lab.events("b")[begun..], [] as [String; 0]);
        assert!(lab.view("a").role_age_ms > 2_900);
    });
}

const THREE: [IpAddr; 3] = [VIP, VIP_TWO, IpAddr::V4(Ipv4Addr::new(192, 0, 2, 102))];

/// From now on a firewall drops this of the adverts that a node sends.
fn drop_adverts(lab: &Lab, name: &str, which: &str) {
    for rule in [
        "table ip test",
        "chain ip test out { type filter hook output priority 0 ; }",
        &format!("rule ip test out ip protocol 112 {which} drop"),
    ] {
        lab.ip(&format!("netns exec {name} nft add {rule}"));
    }
}

/// A node that holds three addresses, each by a virtual router of its own, when such adverts begin to be dropped.
fn three_behind_a_firewall(dropped: &str) -> Lab {
    let mut lab = Lab::new(&["a"]);
    lab.start("a", "hold 150 300 preempt three");
    wait("a holds all three", || THREE.iter().all(|address| lab.has_address("a", *address)));
    drop_adverts(&lab, "a", dropped);
    wait("an advert is dropped", || lab.says("a", "could not be sent"));
    lab
}

#[test]
fn three_routers_that_lose_one_advert_each_keep_their_addresses() {
    in_lab("faults::three_routers_that_lose_one_advert_each_keep_their_addresses", || {
        // An advert has 32 bytes.
        let lab = three_behind_a_firewall("quota until 100 bytes");
        let sent = lab.view("a").adverts_sent;
        wait("the next adverts are sent", || lab.view("a").adverts_sent > sent + 5);
        assert!(!lab.says("a", "gives up"), "{:?}", lab.events("a"));
    });
}

#[test]
fn a_router_whose_adverts_are_all_dropped_gives_way_and_those_beside_it_do_not() {
    in_lab("faults::a_router_whose_adverts_are_all_dropped_gives_way_and_those_beside_it_do_not", || {
        // The second byte is the identifier.
        let lab = three_behind_a_firewall("@th,8,8 52");
        wait("it gives way", || {
            lab.says("a", "gives up 192.0.2.101, and is out of the election | cannot advertise on eth0")
        });
        assert!(lab.says("a", "let IP protocol 112 out"), "{:?}", lab.events("a"));
        let given_up = lab.events("a").into_iter().filter(|event| event.contains("gives up"));
        assert!(given_up.into_iter().all(|event| event.contains(".101")), "{:?}", lab.events("a"));
        let warned = lab.events("a").into_iter().filter(|event| event.contains("could not be sent"));
        assert_eq!(warned.count(), 1, "{:?}", lab.events("a"));
    });
}

#[test]
fn a_preferred_node_whose_adverts_are_dropped_gives_the_address_back_and_leaves_it_there() {
    in_lab(
        "faults::a_preferred_node_whose_adverts_are_dropped_gives_the_address_back_and_leaves_it_there",
        || {
            let mut lab = Lab::new(&["a", "b"]);
            lab.start("b", "hold 100 300 preempt");
            lab.wait_for_holder("b");
            lab.ask();
            drop_adverts(&lab, "a", "");
            lab.start("a", "hold 150 300 preempt");
            wait("a takes it and gives way", || lab.says("a", "gives up 192.0.2.100"));
            wait("hosts know b again", || lab.neighbour() == lab.mac("b"));
            lab.wait_for_follower("a", lab.address("b"));
            // Its timer would have run out after four.
            let heard = lab.view("a").adverts_heard;
            wait("b advertises", || lab.view("a").adverts_heard > heard + 8);
            let taken = lab.events("a").into_iter().filter(|event| event.contains("is active, and holds"));
            assert_eq!(taken.count(), 1, "{:?}", lab.events("a"));
            lab.wait_for_holder("b");
        },
    );
}

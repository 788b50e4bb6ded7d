//! Elections among our own nodes with VRRP: who holds the address, and when it moves.

use std::time::{Duration, Instant};

use cygnet_ha::vip::Role;

use super::lab::{Lab, TAKEOVER, VIP, VIP_SIX, VIP_TWO, in_lab, wait};

#[test]
fn the_better_node_holds_the_address_and_it_moves_on_stop_and_on_link_down() {
    in_lab("election::the_better_node_holds_the_address_and_it_moves_on_stop_and_on_link_down", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 300 preempt");
        lab.start("b", "hold 100 300 preempt");
        lab.wait_for_holder("a");
        let view = lab.view("a");
        assert_eq!((view.holder, view.holder_priority), (Some(lab.address("a")), Some(150)));
        lab.wait_for_follower("b", lab.address("a"));

        // A planned stop: resigned, so b need not wait for its whole interval.
        lab.ask();
        let begin = Instant::now();
        lab.end("a");
        lab.wait_for_holder("b");
        println!("moved {} ms after the stop began", begin.elapsed().as_millis());
        assert!(!lab.has("a"), "removed by the end of the process");
        wait("hosts know b", || lab.neighbour() == lab.mac("b"));
        wait("b says so", || lab.says("b", "has resigned"));

        // a comes back and preempts.
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        wait("hosts know a", || lab.neighbour() == lab.mac("a"));
        wait("b says so", || lab.says("b", "higher priority 150"));

        // The holder's link goes down, and comes back.
        lab.ip("-n a link set eth0 down");
        let begin = Instant::now();
        lab.wait_for_holder("b");
        println!("moved {} ms after the link went down", begin.elapsed().as_millis());
        wait("a says why", || {
            lab.view("a").role == Role::Down && lab.view("a").reason == "eth0 is down or has no carrier"
        });
        lab.ip("-n a link set eth0 up");
        lab.wait_for_holder("a");

        // The interface is taken away and made anew.
        lab.ip("link del v-a");
        lab.wait_for_holder("b");
        wait("a says why", || lab.view("a").reason == "there is no interface eth0");
        lab.cable("a");
        lab.wait_for_holder("a");

        // The interface is renamed while it works, and then gets its old name.
        lab.ip("-n a link set eth0 name lan0");
        lab.wait_for_holder("b");
        wait("a says why", || lab.view("a").reason == "eth0 has another name now");
        lab.ip("-n a link set lan0 name eth0");
        lab.wait_for_holder("a");

        // The holder cannot serve any more.
        lab.tell("a", "unready no listener on 192.0.2.100:80");
        lab.wait_for_holder("b");
        wait("a says why", || lab.view("a").reason == "not ready: no listener on 192.0.2.100:80");
        lab.tell("a", "ready");
        lab.wait_for_holder("a");
        let strange = |event: &&String| event.contains("earlier process");
        assert_eq!(lab.events("a").iter().find(strange), None, "its own doing surprised it");
    });
}

#[test]
fn a_node_that_only_watches_names_the_holder_and_never_touches_the_address() {
    in_lab("election::a_node_that_only_watches_names_the_holder_and_never_touches_the_address", || {
        let mut lab = Lab::new(&["a", "w"]);
        lab.start("w", "watch 100 300 preempt");
        wait("w looks", || lab.view("w").role == Role::Standby);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        wait("w names a", || lab.view("w").holder == Some(lab.address("a")));
        lab.end("a");
        wait("w knows that nobody holds it", || lab.view("w").holder.is_none());
        let deadline = Instant::now() + TAKEOVER;
        while Instant::now() < deadline {
            assert!(!lab.has("w"), "a watcher added the address");
            std::thread::sleep(Duration::from_millis(50));
        }
        // Another daemon adds the address here, and removes it.
        lab.ip("-n w addr add 192.0.2.100/32 dev eth0");
        wait("w is Active", || lab.view("w").role == Role::Active);
        lab.end("w");
        assert!(lab.has("w"), "a watcher removed the address");
        assert_eq!(lab.view("w").adverts_sent, 0);
    });
}

#[test]
fn several_addresses_of_one_router_move_together_and_a_killed_node_leaves_none() {
    in_lab("election::several_addresses_of_one_router_move_together_and_a_killed_node_leaves_none", || {
        let mut lab = Lab::new(&["a", "b"]);
        let held = |lab: &Lab, name: &str| [VIP, VIP_TWO].map(|address| lab.has_address(name, address));
        lab.start("a", "hold 150 300 preempt two");
        lab.start("b", "hold 100 300 preempt two");
        lab.wait_for_holder("a");
        lab.wait_for_follower("b", lab.address("a"));
        wait("only a has both", || held(&lab, "a") == [true; 2] && held(&lab, "b") == [false; 2]);
        assert_eq!(lab.view("a").addresses, [VIP, VIP_TWO]);
        // The second alone is deleted by hand.
        lab.ip("-n a addr del 192.0.2.101/32 dev eth0");
        wait("it is added again", || held(&lab, "a") == [true; 2]);
        wait("a says so", || lab.says("a", "192.0.2.101 was gone"));
        lab.signal("a", "KILL");
        lab.wait_for_holder("b");
        wait("both are there", || held(&lab, "b") == [true; 2]);
        wait("both are gone", || held(&lab, "a") == [false; 2]);
        lab.tell("b", "configure hold 100 300 preempt");
        wait("the second is gone", || held(&lab, "b") == [true, false]);
        wait("b says so", || lab.says("b", "the election continues with another list of addresses"));
        assert!(!lab.says("b", "earlier process"), "its own doing surprised it: {:?}", lab.events("b"));
    });
}

#[test]
fn one_node_holds_the_common_addresses_while_the_lists_differ() {
    in_lab("election::one_node_holds_the_common_addresses_while_the_lists_differ", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 100 300 preempt");
        lab.wait_for_holder("a");
        lab.start("b", "hold 150 300 preempt two");
        lab.wait_for_holder("b");
        lab.stays_holder("b", TAKEOVER);
        wait("a says so", || lab.says("a", "only the sender has 192.0.2.101"));
        lab.end("b");
        lab.wait_for_holder("a");
    });
}

#[test]
fn a_running_election_is_undisturbed_by_new_settings_and_follows_a_new_priority() {
    in_lab("election::a_running_election_is_undisturbed_by_new_settings_and_follows_a_new_priority", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.start("a", "hold 150 300 preempt");
        lab.wait_for_holder("a");
        lab.start("b", "hold 100 300 preempt");
        lab.wait_for_follower("b", lab.address("a"));
        let age = lab.view("a").role_age_ms;
        lab.tell("a", "configure hold 150 300 preempt");
        wait("time passes", || lab.view("a").role_age_ms >= age + 300);
        // Holder and backup go on under other settings of their own.
        for (node, priority) in [("a", 150), ("b", 100), ("a", 140), ("b", 110)] {
            for rest in ["280 preempt", "280 nopreempt", "400 preempt"] {
                lab.tell(node, &format!("configure hold {priority} {rest}"));
                wait("it says so", || lab.says(node, "continues with another"));
            }
            wait("the priority is shown", || lab.view(node).priority == priority);
        }
        let age_now = lab.view("a").role_age_ms;
        assert!(age_now > age && !lab.says("a", "has resigned") && !lab.says("b", "gives up"), "{age_now}");
        // Another identifier is another election: resigned, and begun anew.
        let strange = |event: &&String| event.contains("earlier process");
        assert_eq!(lab.events("a").iter().find(strange), None, "its own doing surprised it");
        lab.tell("a", "configure hold 90 280 preempt");
        lab.wait_for_holder("b");
        wait("b says so", || lab.says("b", "lower priority 90"));
        lab.tell("b", "configure");
        lab.wait_for_holder("a");
        wait("b says why", || lab.says("b", "it is not configured any more"));
    });
}

#[test]
fn an_ipv6_address_is_elected_announced_and_moves() {
    in_lab("election::an_ipv6_address_is_elected_announced_and_moves", || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.ip("address add 2001:db8::fe/64 nodad dev br0");
        lab.start("a", "hold 150 300 preempt six");
        lab.start("b", "hold 100 300 preempt six");
        lab.wait_for_holder("a");
        lab.wait_for_follower("b", lab.link_local("a"));
        lab.believe_six("02:00:00:00:00:99");
        lab.end("a");
        lab.wait_for_holder("b");
        wait("b says so", || lab.says("b", "has resigned"));
        wait("hosts know b", || lab.neighbour_six() == lab.mac("b"));
        lab.start("a", "hold 150 300 preempt six");
        lab.wait_for_holder("a");
        wait("hosts know a", || lab.neighbour_six() == lab.mac("a"));
    });
}

/// Checks that the host on the bridge resolves the address to one MAC, whichever node holds it.
fn has_one_mac(test: &str, more: &str, mac: &str) {
    in_lab(test, || {
        let mut lab = Lab::new(&["a", "b"]);
        lab.ip("address add 2001:db8::fe/64 nodad dev br0");
        let asks = |lab: &Lab| {
            let (own, address) =
                if more == "six vmac" { ("[2001:db8::fe]:0", VIP_SIX) } else { ("192.0.2.254:0", VIP) };
            lab.ip("neigh flush dev br0");
            let socket = std::net::UdpSocket::bind(own).expect("a socket");
            wait("the host knows the virtual MAC", || {
                // An error is the ICMP reply to the previous datagram: the port is closed.
                let _ = socket.send_to(b"who has it?", (address, 9));
                [lab.neighbour(), lab.neighbour_six()].iter().any(|known| known == mac)
            });
        };
        lab.start("a", &format!("hold 150 1000 preempt {more}"));
        lab.start("b", &format!("hold 100 1000 preempt {more}"));
        lab.wait_for_holder("a");
        asks(&lab);
        assert_eq!(lab.view("a").virtual_mac.as_deref(), Some(mac));
        wait("b follows", || lab.view("b").role == Role::Standby && lab.view("b").holder.is_some());
        lab.signal("a", "KILL");
        wait("the link is gone", || !lab.has_mac("a", mac));
        lab.wait_for_holder("b");
        asks(&lab);
        lab.end("b");
        assert!(!lab.has_mac("b", mac), "nothing is left");
        assert!(!lab.says("b", "Spoof") && !lab.says("b", "spoof"), "{:?}", lab.events("b"));
    });
}

#[test]
fn an_ipv6_address_has_the_virtual_mac_of_ipv6() {
    let test = "election::an_ipv6_address_has_the_virtual_mac_of_ipv6";
    has_one_mac(test, "six vmac", "00:00:5e:00:02:33");
}

#[test]
fn an_address_of_carp_has_the_virtual_mac_of_its_vhid() {
    let test = "election::an_address_of_carp_has_the_virtual_mac_of_its_vhid";
    has_one_mac(test, "carp secret vmac", "00:00:5e:00:01:33");
}

#[test]
fn an_address_of_version_two_has_the_virtual_mac_of_its_vrid() {
    let test = "election::an_address_of_version_two_has_the_virtual_mac_of_its_vrid";
    has_one_mac(test, "v2 vmac", "00:00:5e:00:01:33");
}

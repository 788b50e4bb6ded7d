//! The table of events. Each is written once, for both contenders.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cygnet_lab::pair::VIP;

use super::balancers::Setup;
use super::clients::Login;
use super::cloud::API_TIME;
use super::servers::{FIRST, SECOND, SPARE};
use super::services::{Protocol, SPREAD, Service};
use super::stage::Stage;

const BRIEFLY: Duration = Duration::from_millis(600);
/// Seconds in which default checks find a server down: three checks, 2 s apart, with a timeout of 1 s.
const DETECTION: u64 = 9;

/// Something that happens on an ordinary day.
pub(super) struct Event {
    pub name: &'static str,
    pub description: &'static str,
    /// Whether the virtual addresses move.
    pub is_move: bool,
    /// Whether something is still wrong at the end, so that the verdict need not be `OK`.
    pub leaves_fault: bool,
    /// Whether Cygnet must lose no request and no session, however the peer does.
    pub is_lossless: bool,
    /// Whether a long UDP flow breaks when its server sees a new source, as a TURN call or a DTLS session does.
    pub needs_same_source: bool,
    pub applies_to: fn(&Service) -> bool,
    /// Changes the configuration with which the pair starts.
    pub prepare: fn(&mut Setup),
    pub run: fn(&mut Stage) -> Result<()>,
}

impl Event {
    pub(super) fn named(name: &str) -> Result<&'static Self> {
        EVENTS.iter().find(|event| event.name == name).with_context(|| {
            let known: Vec<_> = EVENTS.iter().map(|event| event.name).collect();
            format!("there is no event {name}; use one of {}", known.join(", "))
        })
    }
}

const NOTHING: Event = Event {
    name: "nothing",
    description: "nothing happens",
    is_move: false,
    leaves_fault: false,
    is_lossless: false,
    needs_same_source: false,
    applies_to: |_| true,
    prepare: |_| {},
    run: |_| Ok(()),
};

/// keepalived stays stopped on the former holder, so a watched address has no standby.
const PLANNED_MOVE: Event =
    Event { is_move: true, leaves_fault: true, run: |stage| stage.balancers.move_address(), ..NOTHING };

const LOSSLESS_MOVE: Event = Event { is_move: true, is_lossless: true, ..NOTHING };

/// nginx keeps long flows only in the sticky services.
const CALLS: Event = Event {
    is_lossless: true,
    needs_same_source: true,
    applies_to: |service| service.kind.name == "sticky-udp",
    ..NOTHING
};

/// Each node has its own server, which the virtual address tracks.
const LOCAL_SERVERS: Event = Event {
    is_move: true,
    applies_to: suits_local_server,
    prepare: |setup| setup.servers = vec![("local", "lb1")],
    ..NOTHING
};

pub(super) const EVENTS: &[Event] = &[
    NOTHING,
    Event {
        name: "server-restarts",
        description: "a server restarts in 0.6 s",
        run: |stage| stage.servers.restart(&[FIRST], BRIEFLY),
        ..NOTHING
    },
    Event {
        name: "all-servers-restart",
        description: "both servers restart in 0.6 s",
        run: |stage| stage.servers.restart(&[FIRST, SECOND], BRIEFLY),
        ..NOTHING
    },
    Event {
        name: "server-off",
        description: "a server is switched off",
        leaves_fault: true,
        run: |stage| {
            stage.switch_off(FIRST)?;
            stage.wait(DETECTION)
        },
        ..NOTHING
    },
    Event {
        name: "server-hangs",
        description: "a server hangs",
        leaves_fault: true,
        run: |stage| {
            stage.servers.freeze(FIRST)?;
            stage.wait(DETECTION)
        },
        ..NOTHING
    },
    // As in nginx's issue 245: a server that is back gets no clients.
    Event {
        name: "server-returns",
        description: "a server is stopped for 9 s",
        run: |stage| {
            stage.servers.stop(FIRST);
            stage.wait(DETECTION)?;
            stage.servers.start(FIRST)?;
            stage.wait(4)
        },
        ..NOTHING
    },
    // As in HAProxy's issue 1236.
    Event {
        name: "server-closes-idle",
        description: "servers close idle connections just as they are reused",
        run: |stage| {
            stage.servers.close_reused_connections();
            Ok(())
        },
        ..NOTHING
    },
    Event {
        name: "server-added",
        description: "a server is added",
        run: |stage| stage.reconfigure(|setup| setup.servers.push(("s3", SPARE))),
        ..NOTHING
    },
    Event {
        name: "server-removed",
        description: "a server is removed, then switched off",
        run: |stage| {
            stage.reconfigure(|setup| setup.servers.retain(|(_, machine)| *machine != FIRST))?;
            stage.wait(2)?;
            stage.switch_off(FIRST)
        },
        ..NOTHING
    },
    Event {
        name: "server-readdressed",
        description: "a server gets a new address in the file",
        run: |stage| {
            stage.reconfigure(replace_first_machine)?;
            stage.wait(2)?;
            stage.switch_off(FIRST)
        },
        ..NOTHING
    },
    Event {
        name: "rolling-deployment",
        description: "each server is drained, restarted and made ready",
        run: |stage| {
            for machine in [FIRST, SECOND] {
                stage.balancers.drain(&stage.setup, machine)?;
                stage.wait(2)?;
                stage.servers.restart(&[machine], BRIEFLY)?;
                stage.balancers.ready(&stage.setup, machine)?;
                stage.wait(2)?;
            }
            Ok(())
        },
        ..NOTHING
    },
    // No balancer can help these clients, so the event tests the verdict.
    Event {
        name: "broken-release",
        description: "a broken release responds with 403, but passes its checks (sites only)",
        leaves_fault: true,
        applies_to: |service| service.kind.protocol == Protocol::Http,
        run: |stage| {
            stage.servers.deploy_broken_release();
            // The next test of a site can be 10 s away, and must then fail for 10 s. With the observation that follows,
            // the verdict has those 20 s.
            stage.wait(10)
        },
        ..NOTHING
    },
    Event {
        name: "long-sessions",
        description: "sessions outlast the sticky time and the idle timeout",
        prepare: shorten_timers,
        run: |stage| stage.wait(4),
        ..NOTHING
    },
    Event {
        name: "dns-changes",
        description: "a name gets a new address, and the old one works for 8 s more",
        prepare: use_names,
        run: |stage| {
            stage.change_dns(replace_first_machine)?;
            stage.wait(7)?;
            stage.switch_off(FIRST)
        },
        ..NOTHING
    },
    Event {
        name: "server-recreated",
        description: "a server stops, and its name gets a new address",
        prepare: use_names,
        run: |stage| {
            stage.servers.stop(FIRST);
            stage.change_dns(replace_first_machine)?;
            stage.wait(4)
        },
        ..NOTHING
    },
    Event {
        name: "container-absent",
        description: "a container and its name vanish, and another application gets its address",
        leaves_fault: true,
        prepare: use_names,
        run: |stage| {
            stage.servers.stop(FIRST);
            stage.change_dns(|setup| setup.absent = Some(FIRST))?;
            stage.wait(DETECTION)?;
            stage.servers.start_wrong_application(FIRST)?;
            stage.wait(4)
        },
        ..NOTHING
    },
    Event {
        name: "dns-fails",
        description: "DNS fails, and a reload follows",
        leaves_fault: true,
        prepare: use_names,
        run: |stage| {
            stage.name_server()?.kill()?;
            stage.wait(6)?;
            stage.reconfigure(change_a_timeout)
        },
        ..NOTHING
    },
    Event {
        name: "certificate-renewed",
        description: "a certificate is renewed",
        run: |stage| {
            stage.install_certificate(Duration::from_secs(90 * 86_400))?;
            stage.wait(2)?;
            stage.clients.require_validity(89);
            Ok(())
        },
        ..NOTHING
    },
    Event {
        name: "certificate-expires",
        description: "a certificate expires, and an upgrade follows",
        leaves_fault: true,
        run: |stage| {
            // Cygnet reads files every 5 s, and would refuse a certificate that has expired by then.
            stage.install_certificate(Duration::from_secs(8))?;
            stage.wait(10)?;
            let began = Instant::now();
            stage.balancers.upgrade()?;
            // Requests fail until the trial ends, so it must be equally long for both contenders.
            stage.wait(12_u64.saturating_sub(began.elapsed().as_secs()))
        },
        ..NOTHING
    },
    Event {
        name: "reload",
        description: "a timeout is changed",
        run: |stage| stage.reconfigure(change_a_timeout),
        ..NOTHING
    },
    // As in HAProxy's issues 918 and 2085: a reload forgets which servers are down.
    Event {
        name: "reload-in-outage",
        description: "a timeout is changed while a server is stopped",
        leaves_fault: true,
        run: |stage| {
            stage.servers.stop(FIRST);
            stage.wait(DETECTION)?;
            stage.reconfigure(change_a_timeout)
        },
        ..NOTHING
    },
    Event {
        name: "address-added",
        description: "a virtual address is added (tcp, site, udp, kernel-tcp)",
        is_lossless: true,
        applies_to: is_basic_or_kernel,
        run: Stage::add_address,
        ..NOTHING
    },
    Event {
        name: "upgrade",
        description: "the balancers are upgraded",
        run: |stage| stage.balancers.upgrade(),
        ..NOTHING
    },
    Event {
        name: "overload",
        description: "slow requests fill the servers to their limit",
        prepare: |setup| setup.has_limits = true,
        run: |stage| {
            stage.clients.send_slow_requests();
            stage.wait(4)
        },
        ..NOTHING
    },
    Event {
        name: "standby-reboots",
        description: "the standby reboots",
        run: |stage| stage.reboot("lb2"),
        ..NOTHING
    },
    Event {
        name: "active-reboots",
        description: "the active node reboots",
        is_move: true,
        run: |stage| stage.reboot("lb1"),
        ..NOTHING
    },
    Event {
        name: "node-returns-early",
        description: "the active node reboots, and returns 12 s before its server (local servers, without -checked)",
        // A service's check would end first, and keep the address away for all services.
        applies_to: |service| suits_local_server(service) && !service.has_check,
        run: |stage| stage.reboot_with_slow_server("lb1", 12),
        ..LOCAL_SERVERS
    },
    Event {
        name: "tracked-program-fails",
        description: "a tracked program stops on the active node (local servers)",
        leaves_fault: true,
        run: |stage| {
            stage.stop_tracked_server();
            stage.wait(4)
        },
        ..LOCAL_SERVERS
    },
    Event {
        name: "planned-move",
        description: "a planned move, with sessions older than the sticky time",
        prepare: shorten_timers,
        run: |stage| {
            stage.wait(6)?;
            stage.balancers.move_address()
        },
        ..PLANNED_MOVE
    },
    Event {
        name: "move-with-anti-spoofing",
        description: "a planned move behind switch ports with anti-spoofing (without spread)",
        applies_to: is_not_spread,
        prepare: |setup| setup.filters_sources = true,
        ..PLANNED_MOVE
    },
    Event {
        name: "move-with-conntrack",
        description: "a planned move behind switch ports that also track connections (without spread)",
        applies_to: is_not_spread,
        prepare: |setup| (setup.filters_sources, setup.tracks_connections) = (true, true),
        ..PLANNED_MOVE
    },
    Event {
        name: "node-replaced",
        description: "an empty machine replaces the standby, and takes over (tcp, site, udp, kernel-tcp)",
        applies_to: is_basic_or_kernel,
        run: |stage| {
            stage.replace("lb2")?;
            stage.balancers.move_address()
        },
        ..LOSSLESS_MOVE
    },
    Event {
        name: "password-removed",
        description: "a password is removed before a planned move (site, cookie-site)",
        applies_to: |service| service.kind.protocol == Protocol::Http && !service.has_check,
        prepare: |setup| setup.users = vec!["staying", "leaving"],
        run: |stage| {
            stage.clients.log_in("leaving", Login::Admitted)?;
            stage.reconfigure(|setup| setup.users.retain(|user| *user != "leaving"))?;
            stage.wait(2)?;
            stage.balancers.move_address()?;
            stage.wait(2)?;
            stage.clients.log_in("leaving", Login::Refused)
        },
        ..LOSSLESS_MOVE
    },
    Event {
        name: "slow-cloud",
        description: "a planned move in a mock cloud whose API takes 15 s (tcp, site, udp)",
        applies_to: is_basic,
        prepare: |setup| setup.is_in_cloud = true,
        run: |stage| {
            let began = Instant::now();
            stage.balancers.move_address()?;
            // Only Cygnet's command waits for the API.
            stage.wait(API_TIME.saturating_sub(began.elapsed()).as_secs())
        },
        ..LOSSLESS_MOVE
    },
    Event {
        name: "calls-upgrade",
        description: "UDP calls must keep their source through an upgrade (sticky-udp)",
        run: |stage| stage.balancers.upgrade(),
        ..CALLS
    },
    Event {
        name: "calls-move",
        description: "UDP calls must keep their source through a planned move (sticky-udp)",
        is_move: true,
        run: |stage| stage.balancers.move_address(),
        ..CALLS
    },
    Event {
        name: "calls-move-back",
        description: "UDP calls must keep their source through a planned move, and the move back (sticky-udp)",
        is_move: true,
        run: |stage| {
            stage.balancers.move_address()?;
            stage.wait(6)?;
            stage.move_address_back()
        },
        ..CALLS
    },
];

/// One proxied service for each protocol, for events that do not concern the servers.
fn is_basic(service: &Service) -> bool {
    ["tcp", "site", "udp"].contains(&service.name().as_str())
}

fn is_basic_or_kernel(service: &Service) -> bool {
    is_basic(service) || service.name() == "kernel-tcp"
}

/// `spread` does not work behind anti-spoofing, and its nodes report that.
fn is_not_spread(service: &Service) -> bool {
    service.kind.address != SPREAD
}

/// Only an ordinary proxy reaches a server on loopback, and with one server nothing is sticky.
fn suits_local_server(service: &Service) -> bool {
    let kind = service.kind;
    kind.address == VIP && kind.is_proxied && kind.name != "transparent" && !kind.is_sticky
}

fn replace_first_machine(setup: &mut Setup) {
    setup.servers[0].1 = SPARE;
}

fn use_names(setup: &mut Setup) {
    setup.uses_names = true;
}

fn change_a_timeout(setup: &mut Setup) {
    setup.idle_timeout = Some("10m");
}

fn shorten_timers(setup: &mut Setup) {
    setup.sticky = "6s";
    setup.idle_timeout = Some("6s");
}

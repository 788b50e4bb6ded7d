//! A node: the driver, controlled by lines on its input, and reporting by lines on its output.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::{EventLog, Severity};
use cygnet_base::vip::{Mode, Protocol, VipSettings};
use cygnet_ha::vip::driver::{Connections, DriverSettings, VipHandle};
use cygnet_ha::vip::ranking::fitness::Fitness;
use cygnet_netlink::guard::Guard;

use super::lab::{VIP, VIP_LINK_LOCAL, VIP_SIX, VIP_TWO};

/// Holds the first settings of the node; without it `node_process` does nothing.
pub(crate) const SETTINGS: &str = "CYGNET_TEST_NODE";

/// See [`parse`].
const SUCCEEDS: &str = "succeeds";

/// `hold 150 100 preempt`: mode, priority, interval in ms, preempt or not; then `v2 PASSWORD` for VRRP version 2, `carp PASSWORD`, `six` for
/// the IPv6 address, `two` and `two-six` for two addresses, `three` for three virtual routers; `peers=A,B` for unicast. Nothing: no
/// address. `succeeds` anywhere: another process of the node holds it, and this one takes over.
fn parse(text: &str) -> Vec<VipSettings> {
    let (peers, words): (Vec<&str>, Vec<&str>) =
        text.split_whitespace().filter(|word| *word != SUCCEEDS).partition(|word| word.starts_with("peers="));
    let (own_mac, words): (Vec<&str>, Vec<&str>) = words.into_iter().partition(|word| *word == "vmac");
    let peers = peers.iter().flat_map(|list| list["peers=".len()..].split(','));
    let [mode, priority, interval_ms, preempt, ref more @ ..] = words[..] else { return Vec::new() };
    let (protocol, addresses, password) = match more {
        ["v2"] => (Protocol::Vrrp2, vec![VIP], None),
        ["v2", password] => (Protocol::Vrrp2, vec![VIP], Some((*password).to_owned())),
        ["carp", password] => (Protocol::Carp, vec![VIP], Some((*password).to_owned())),
        ["six"] => (Protocol::Vrrp3, vec![VIP_SIX], None),
        ["two"] => (Protocol::Vrrp3, vec![VIP, VIP_TWO], None),
        ["two-six"] => (Protocol::Vrrp3, vec![VIP_LINK_LOCAL, VIP_SIX], None),
        _ => (Protocol::Vrrp3, vec![VIP], None),
    };
    let www = VipSettings {
        mode: if mode == "watch" { Mode::Watch } else { Mode::Hold },
        priority: priority.parse().expect("a priority"),
        interval: Duration::from_millis(interval_ms.parse().expect("an interval")),
        preempt: preempt == "preempt",
        password,
        virtual_mac: !own_mac.is_empty(),
        peers: peers.map(|peer| peer.parse().expect("an address")).collect(),
        ..VipSettings::new("www", "eth0", protocol, 51, addresses)
    };
    if more != ["three"] {
        return vec![www];
    }
    // 51 to 53, with 192.0.2.100 to 102.
    let one = |number: u8| VipSettings {
        name: format!("www{number}"),
        id: 51 + number,
        addresses: vec![IpAddr::from([192, 0, 2, 100 + number])],
        ..www.clone()
    };
    (0..3).map(one).collect()
}

pub(crate) fn live() {
    let Ok(settings) = std::env::var(SETTINGS) else { return };
    let events = EventLog::default();
    let program = std::env::current_exe().expect("this binary");
    let guard =
        Guard::spawn(&program, &["--exact", "vip::guard_process", "--include-ignored", "--nocapture"]);
    let own_fixed: Vec<IpAddr> = Vec::new();
    let guard = Some(guard.expect("a guard"));
    let succeeds = settings.contains(SUCCEEDS).then(|| BTreeSet::from(["www".to_owned()]));
    let driver = DriverSettings {
        guard,
        events: events.clone(),
        own_fixed,
        send_message: None,
        succeeds,
        connections: Connections::default(),
    };
    let handle = VipHandle::start(driver).expect("starts");
    handle.configure(parse(&settings));
    handle.set_fitness(Fitness::default());
    handle.set_ready(true, "");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(run(&handle, &events));
}

async fn run(handle: &VipHandle, events: &EventLog) {
    let (sender, mut orders) = tokio::sync::mpsc::channel(16);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    let mut views = handle.views();
    let mut told = 0;
    // The test harness has begun a line.
    println!();
    loop {
        tokio::select! {
            changed = views.changed() => changed.expect("the thread lives"),
            // Counters and events wake no task.
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
            order = orders.recv() => match order.as_deref().map(|line| line.split_once(' ').unwrap_or((line, ""))) {
                Some(("configure", text)) => handle.configure(parse(text)),
                Some(("ready", why)) => handle.set_ready(true, why),
                Some(("unready", why)) => handle.set_ready(false, why),
                Some(("arm", _)) => {
                    handle.arm().await;
                    events.record(Severity::Info, "guard", "armed", "");
                }
                Some(other) => unreachable!("no such order: {other:?}"),
                None => break,
            },
        }
        tell(&views, events, &mut told);
    }
    handle.stop().await;
    tell(&views, events, &mut told);
}

fn tell(
    views: &tokio::sync::watch::Receiver<std::sync::Arc<Vec<cygnet_ha::vip::VipView>>>,
    events: &EventLog,
    told: &mut u64,
) {
    let mut out = std::io::stdout().lock();
    for event in events.after(*told) {
        *told = event.sequence;
        writeln!(out, "event {} | {} | {}", event.subject, event.what, event.why).expect("a reader");
    }
    // The election thread cannot publish while the channel is borrowed.
    let views = std::sync::Arc::clone(&views.borrow());
    let views = serde_json::to_string(&*views).expect("json");
    writeln!(out, "views {views}").expect("a reader");
    out.flush().expect("a reader");
}

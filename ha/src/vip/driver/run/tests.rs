//! Tests the driver with a slow or failing kernel. Its normal work is tested in `tests/suite/vip.rs`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::events::EventLog;
use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::process::scheduling::Urgency;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::*;
use crate::vip::driver::leftovers::Leftover;
use crate::vip::driver::{Connections, DriverSettings, VipHandle, kernel};

const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));

/// The timeout of any result, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A ready driver without interfaces.
fn driver(kernel: &Runtime, succeeds: Option<BTreeSet<String>>) -> Driver {
    let (handle, outputs, _) = VipHandle::channel();
    handle.configure(vec![VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![VIP])]);
    handle.set_ready(true, "");
    let settings = DriverSettings {
        connections: Connections::default(),
        guard: None,
        events: EventLog::default(),
        own_fixed: Vec::new(),
        send_message: None,
        succeeds,
    };
    let driver = Driver::new(settings, outputs, Urgency::Ordinary, kernel.handle());
    let mut driver = driver.expect("a connection to the kernel");
    driver.configure();
    driver
}

#[test]
fn blocked_address_change_does_not_delay_elections() {
    let kernel = kernel::thread().expect("a thread");
    Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let mut driver = driver(&kernel, None);
        for connection in ["the first", "the one that replaces it"] {
            // Blocks the kernel thread, as the routing lock of another program would.
            let (release, lock) = std::sync::mpsc::sync_channel::<()>(0);
            let (waits, waiting) = oneshot::channel();
            kernel.spawn(async move {
                let _ = waits.send(());
                let _ = lock.recv();
            });
            waiting.await.expect("it waits");
            let what = format!("a request over {connection}");
            let leftover =
                Leftover { interface: u32::MAX, address: VIP, subject: "vip".to_owned(), what, why: "" };
            driver.addresses.remove_leftovers(vec![leftover]);
            assert!(
                driver.addresses.begin(&mut driver.routing, &mut driver.context).is_none(),
                "there is no answer yet"
            );
            let early = timeout(Duration::from_millis(20), driver.addresses.next()).await;
            assert!(early.is_err(), "{connection} is served by the thread of the elections");
            drop(release);
            let done = timeout(TIMEOUT, driver.addresses.next()).await.expect("an answer");
            assert!(
                driver.addresses.on_result(done, &mut driver.context).is_none()
                    && !driver.addresses.is_busy()
            );
            let events = driver.context.events.after(0);
            // The kernel has responded that the address is absent. A failed request would be an event.
            assert!(!events.iter().any(|event| event.what.ends_with(connection)), "{events:#?}");
            driver.context.kernel.on_failure(&io::Error::other("no response"));
        }
    });
}

#[test]
fn a_process_that_takes_over_does_not_wait_while_another_program_changes_rules() {
    let kernel = kernel::thread().expect("a thread");
    // All changes of rules share one lock, so they wait behind this thread.
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    let runtime = runtime.expect("a runtime");
    let (release, lock) = std::sync::mpsc::sync_channel::<()>(0);
    runtime.spawn_blocking(move || lock.recv());
    runtime.block_on(async {
        let mut driver = driver(&kernel, Some(BTreeSet::new()));
        driver.steering = Steering::open(true, true);
        driver.on_predecessor_ended(Vec::new());
        assert!(driver.steering.rules([VIP].into_iter()).is_none(), "the rules are to be opened");
        let opened = timeout(Duration::from_millis(20), driver.steering.next()).await;
        assert!(opened.is_err(), "the rules were opened by the thread of the elections");
    });
    // No request reaches this machine's kernel: pending ones end with the runtime.
    runtime.shutdown_background();
    drop(release);
}

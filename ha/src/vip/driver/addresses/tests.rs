//! What the driver does when the kernel does not do what it should. The driver at work is tested in `tests/suite/vip.rs`.

use std::collections::BTreeSet;

use cygnet_netlink::scheduling::Urgency;
use tokio::runtime::{Builder, Runtime};

use super::*;
use crate::events::EventLog;
use crate::vip::driver::steering::Steering;
use crate::vip::driver::{DriverSettings, VipHandle};
use crate::vip::{Protocol, VipSettings};

const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));

/// No answer takes longer, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);

/// One that can serve, and looks at no interface yet.
fn driver(kernel: &Runtime, succeeds: Option<BTreeSet<String>>) -> Driver {
    let (handle, outputs, _) = VipHandle::channel();
    handle.configure(vec![VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![VIP])]);
    handle.set_ready(true, "");
    let settings = DriverSettings {
        guard: None,
        events: EventLog::default(),
        own_fixed: Vec::new(),
        say: None,
        succeeds,
    };
    let driver = Driver::new(settings, outputs, Urgency::Ordinary, kernel.handle().clone());
    let mut driver = driver.expect("a connection to the kernel");
    driver.configure();
    driver
}

#[test]
fn a_kernel_that_keeps_a_change_waiting_does_not_keep_the_elections_waiting() {
    let kernel = kernel::thread().expect("a thread");
    Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let mut driver = driver(&kernel, None);
        for connection in ["the first", "the one that replaces it"] {
            // As the kernel does with whoever asks while another program has the routing lock.
            let (release, lock) = std::sync::mpsc::sync_channel::<()>(0);
            let (waits, waiting) = tokio::sync::oneshot::channel();
            kernel.spawn(async move {
                let _ = waits.send(());
                let _ = lock.recv();
            });
            waiting.await.expect("it waits");
            driver.addresses.tidy(u32::MAX, VIP, "vip", format!("asks over {connection}"), "");
            assert!(driver.begin_change().is_none(), "there is no answer yet");
            let early = timeout(Duration::from_millis(20), driver.addresses.next()).await;
            assert!(early.is_err(), "{connection} is served by the thread of the elections");
            drop(release);
            let done = timeout(PATIENCE, driver.addresses.next()).await.expect("an answer");
            assert!(driver.address_changed(done).is_none() && !driver.addresses.is_busy());
            let events = driver.events.after(0);
            assert!(events.last().is_some_and(|event| event.what.ends_with(connection)), "{events:#?}");
            driver.finish_exchange(Err(io::Error::other("no answer"))).expect_err("no answer");
        }
    });
}

#[test]
fn a_process_that_takes_over_does_not_wait_while_another_program_changes_rules() {
    let kernel = kernel::thread().expect("a thread");
    // There is one lock for all changes of rules: whoever wants to make one waits behind this thread.
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    let runtime = runtime.expect("a runtime");
    let (release, lock) = std::sync::mpsc::sync_channel::<()>(0);
    runtime.spawn_blocking(move || lock.recv());
    runtime.block_on(async {
        let mut driver = driver(&kernel, Some(BTreeSet::new()));
        driver.steering = Steering::open(true, true, tokio::sync::mpsc::channel(1).0);
        driver.settle();
        assert!(driver.steering.rules(&[VIP]).is_none(), "the rules are to be opened");
        let opened = timeout(Duration::from_millis(20), driver.steering.next()).await;
        assert!(opened.is_err(), "the rules were opened by the thread of the elections");
    });
    // Nothing is asked of this machine's kernel: what still waits ends with the runtime.
    runtime.shutdown_background();
    drop(release);
}

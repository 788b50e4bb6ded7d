//! The cells in which Cygnet is known to be worse, by how much it may be, and its known untrue statements. Pure.

use std::fmt;
use std::time::Duration;

use super::claims::Untrue;
use super::grade::{Grade, Run, Shortcoming, grade};
use super::measures::Measures;

/// Worse cells of one event that do not fail the comparison.
pub(super) struct Accepted {
    pub event: &'static str,
    pub services: &'static [&'static str],
    /// The only measures in which these cells may be worse.
    pub bounds: &'static [Bound],
    pub reason: &'static str,
}

const UDP: &[&str] = &["udp", "udp-checked", "kernel-udp", "kernel-udp-checked"];
const KERNEL_UDP: &[&str] = &["kernel-udp", "kernel-udp-checked"];
const SILENCE: &str = "nginx leaves a server after one missing response. Cygnet waits for its check or for \
    three silent flows, because many UDP protocols are one-way.";
const RESTART: &str = "An open flow waits 2 s for its server, so that a restart moves no call or tunnel. \
    nginx moves it at the first refusal.";
const NO_RETRY: &str = "Only the check finds a silent server, after about 6 s. The kernel cannot retry the \
    connections until then, and HAProxy does.";

pub(super) const ACCEPTED: &[Accepted] = &[
    Accepted {
        event: "server-off",
        services: UDP,
        // Measured: 10 to 21 of 152.
        bounds: &[Bound::Failed(24)],
        reason: SILENCE,
    },
    Accepted {
        event: "server-off",
        services: &["kernel-tcp-checked"],
        // Measured: 2 to 15 of 76, the last after up to 6.6 s.
        bounds: &[Bound::Failed(18), Bound::RecoverySeconds(8)],
        reason: NO_RETRY,
    },
    Accepted {
        event: "server-hangs",
        services: UDP,
        // Measured: 8 to 20 of 152.
        bounds: &[Bound::Failed(24)],
        reason: SILENCE,
    },
    Accepted {
        event: "rolling-deployment",
        services: KERNEL_UDP,
        // Measured: one datagram for each of the two restarts, the second after 8 to 10 s.
        bounds: &[Bound::RecoverySeconds(12)],
        reason: "A flow stays on a drained server until that server refuses a datagram, and the kernel cannot retry it.",
    },
    Accepted {
        event: "server-returns",
        services: KERNEL_UDP,
        // Measured: 5 to 9 of 184.
        bounds: &[Bound::Failed(12), Bound::RecoverySeconds(5)],
        reason: RESTART,
    },
    Accepted {
        event: "server-recreated",
        services: KERNEL_UDP,
        // Measured: 3 to 12 of 130, and once 16 on a busy machine.
        bounds: &[Bound::Failed(12), Bound::RecoverySeconds(5)],
        reason: RESTART,
    },
    Accepted {
        event: "reload-in-outage",
        services: KERNEL_UDP,
        // Measured: 6 to 10 of 160.
        bounds: &[Bound::Failed(12), Bound::RecoverySeconds(5)],
        reason: RESTART,
    },
    Accepted {
        event: "standby-reboots",
        services: &["spread", "spread-checked"],
        // Measured: 4 or 5 of 8.
        bounds: &[Bound::Reset(6)],
        reason: "The standby serves a share of a spread address, and its reboot resets those sessions. The peer's \
                 standby has none.",
    },
];

/// Services that may still be `up` at the end of an event, although a server is dead or their requests fail.
pub(super) struct Unreported {
    pub event: &'static str,
    pub services: &'static [&'static str],
    pub reason: &'static str,
}

pub(super) const UNREPORTED: &[Unreported] = &[Unreported {
    event: "server-hangs",
    services: &[
        "tcp",
        "sticky-tcp",
        "tls",
        "tls-passthrough",
        "tls-passthrough-checked",
        "site",
        "cookie-site",
        "h3-site",
        "kernel-tcp",
        "transparent",
        "spread",
        "watch",
    ],
    reason: "These have only a connect check, which a hanging server passes. The trial is too short for the \
             verdict: its few clients are no regulars yet, and each failure takes 5 s. The kernel sees no responses at all.",
}];

/// Whether an untrue statement is not an accepted one.
pub(super) fn is_new(event: &str, statement: &Untrue) -> bool {
    let service = statement.service.as_deref().unwrap_or_default();
    let is_listed = UNREPORTED.iter().any(|entry| entry.event == event && entry.services.contains(&service));
    !(is_listed && statement.what.starts_with("shown as up"))
}

/// The highest accepted figure of Cygnet in one measure.
#[derive(Clone, Copy)]
pub(super) enum Bound {
    Failed(usize),
    RecoverySeconds(u64),
    Reset(usize),
}

impl Bound {
    fn allows(self, shortcoming: Shortcoming, cygnet: &Measures) -> bool {
        match (self, shortcoming) {
            (Self::Failed(most), Shortcoming::Failed) => cygnet.failed <= most,
            (Self::RecoverySeconds(most), Shortcoming::Recovery) => {
                cygnet.recovery <= Duration::from_secs(most)
            }
            (Self::Reset(most), Shortcoming::Reset) => cygnet.reset <= most,
            _ => false,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(most) => write!(f, "{most} failed requests"),
            Self::RecoverySeconds(most) => write!(f, "{most} s of recovery"),
            Self::Reset(most) => write!(f, "{most} reset sessions"),
        }
    }
}

impl Accepted {
    pub(super) fn bounds_text(&self) -> String {
        self.bounds.iter().map(Bound::to_string).collect::<Vec<_>>().join(", ")
    }

    fn covers(&self, run: &Run) -> bool {
        let mut shortcomings = run.shortcomings().into_iter();
        shortcomings.all(|shortcoming| self.bounds.iter().any(|bound| bound.allows(shortcoming, &run.cygnet)))
    }
}

/// Why a cell fails the comparison, if it does. As with its grade, an excess in only one run is noise.
pub(super) fn regression(event: &str, service: &str, runs: &[Run]) -> Option<String> {
    if grade(runs) != Grade::Worse {
        return None;
    }
    let entry = ACCEPTED.iter().find(|entry| entry.event == event && entry.services.contains(&service));
    match entry {
        None => Some(format!("{service} in {event} is newly worse")),
        Some(entry) if runs.iter().any(|run| entry.covers(run)) => None,
        Some(entry) => Some(format!("{service} in {event} is worse than accepted ({})", entry.bounds_text())),
    }
}

#[cfg(test)]
mod tests {
    use super::super::events::Event;
    use super::super::services::Service;
    use super::*;

    fn failed(failed: usize) -> Measures {
        Measures { failed, ..Measures::default() }
    }

    /// A run beside a faultless peer.
    fn run(cygnet: Measures) -> Run {
        Run { cygnet, peer: Measures::default(), is_refused: false }
    }

    fn fails(event: &str, service: &str, cygnet: Measures) -> bool {
        regression(event, service, &[run(cygnet.clone()), run(cygnet)]).is_some()
    }

    #[test]
    fn each_entry_names_cells_that_are_run() {
        for entry in ACCEPTED {
            let event = Event::named(entry.event).unwrap();
            let names: Vec<_> = entry.services.iter().map(ToString::to_string).collect();
            assert!(Service::select(&names).unwrap().iter().all(event.applies_to), "{}", entry.event);
        }
    }

    #[test]
    fn an_unlisted_cell_fails_if_it_is_worse() {
        assert!(fails("server-hangs", "tcp", failed(4)));
        assert!(fails("upgrade", "udp", failed(4)));
        assert!(!fails("upgrade", "udp", failed(3)));
    }

    #[test]
    fn an_accepted_cell_fails_only_past_its_bound() {
        assert!(!fails("server-hangs", "udp", failed(24)));
        assert!(fails("server-hangs", "udp", failed(25)));

        assert!(!fails("standby-reboots", "spread", Measures { reset: 6, ..failed(0) }));
        assert!(fails("standby-reboots", "spread", Measures { reset: 7, ..failed(0) }));

        let late = |seconds| Measures { recovery: Duration::from_secs(seconds), ..failed(2) };
        assert!(!fails("rolling-deployment", "kernel-udp", late(12)));
        assert!(fails("rolling-deployment", "kernel-udp", late(13)));
    }

    #[test]
    fn an_accepted_cell_fails_if_it_is_worse_in_another_measure() {
        assert!(fails("server-hangs", "udp", Measures { hung: 1, ..failed(10) }));
        assert!(fails("standby-reboots", "spread", Measures { reset: 4, ..failed(4) }));
        let refused = || Run { is_refused: true, ..run(failed(10)) };
        assert!(regression("server-hangs", "udp", &[refused(), refused()]).is_some());
    }

    #[test]
    fn only_the_listed_statement_of_a_listed_cell_is_accepted() {
        let statement =
            |service: &str, what: &str| Untrue { service: Some(service.into()), what: what.into() };
        let unreported = "shown as up, but requests keep failing";
        for entry in UNREPORTED {
            // That service exists only beside a peer with HTTP/3.
            let names: Vec<_> =
                entry.services.iter().filter(|name| **name != "h3-site").map(ToString::to_string).collect();
            assert!(
                Service::select(&names).unwrap().iter().all(Event::named(entry.event).unwrap().applies_to)
            );
            assert!(!is_new(entry.event, &statement(entry.services[0], unreported)));
            assert!(is_new(
                entry.event,
                &statement(entry.services[0], "shown as down, but all requests succeed")
            ));
        }
        assert!(is_new("upgrade", &statement("tcp", unreported)));
    }

    #[test]
    fn one_run_past_the_bound_is_noise() {
        assert_eq!(regression("server-hangs", "udp", &[run(failed(25)), run(failed(10))]), None);
    }
}

//! Connections to a server that cannot start from the configured source address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_ha::events::Severity;
use cygnet_ha::time::Time;

use super::connect::{is_exhaustion, is_local, more, subject};
use super::worker::Worker;
use crate::plan::ServicePlan;

/// The shortest time between two events about the same service.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Connects from the first of the two `origins`, the address that the plan wants. If this node does not have
/// it and the service allows that, the connection starts from the second, the kernel's choice, and `tell`
/// gets the reason. Only Pen's services allow it: the kernel might choose a virtual address.
pub(super) fn connect_from<O: PartialEq, T>(
    service: &ServicePlan,
    origins: [O; 2],
    mut connect: impl FnMut(O) -> io::Result<T>,
    tell: impl FnOnce(&io::Error),
) -> io::Result<T> {
    let [wanted, any] = origins;
    let may_be_any = service.settings.quirks.any_source && wanted != any;
    match connect(wanted) {
        Err(error) if may_be_any && is_local(&error) && !is_exhaustion(&error) => {
            tell(&error);
            connect(any)
        }
        done => done,
    }
}

/// Connects from one of several addresses of this node: from the next one with each `turn`, and from another
/// one where no port is free towards the server, or where the address has just gone.
pub(super) fn connect_from_any<T>(
    sources: &[IpAddr],
    turn: usize,
    mut connect: impl FnMut(IpAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut none_left = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for n in 0..sources.len() {
        match connect(sources[turn.wrapping_add(n) % sources.len()]) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::AddrInUse) =>
            {
                none_left = error;
            }
            done => return done,
        }
    }
    Err(none_left)
}

/// Reports that the configured source address is not used.
pub(super) fn report_origin(service: &ServicePlan, worker: &Worker, now: Time, error: &io::Error) {
    if let Some(held_back) = service.state.origins.pass(now, REPORT_INTERVAL) {
        let what = format!(
            "connections to servers start from an address of the kernel's choice, not from that of `source` or `transparent`{}",
            more(held_back)
        );
        worker.events.record(Severity::Warning, &subject(service), what, error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_start_from_all_addresses_in_turn_and_pass_over_one_without_a_free_port() {
        let sources = [1, 2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
        let mut free = [1, 4, 4];
        let mut connect = |source: IpAddr| {
            let at = sources.iter().position(|known| *known == source).unwrap();
            if free[at] == 0 {
                return Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
            }
            free[at] -= 1;
            Ok(at)
        };
        let got: Vec<_> =
            (0..9).map(|turn| connect_from_any(&sources, turn, &mut connect).unwrap()).collect();
        assert_eq!(got, [0, 1, 2, 1, 1, 2, 1, 2, 2]);
        let error = connect_from_any(&sources, usize::MAX, &mut connect).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
        let mut refuse = |_| Err::<(), _>(io::Error::from(io::ErrorKind::ConnectionRefused));
        let error = connect_from_any(&sources, 0, &mut refuse).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "that is the server's answer");
    }
}

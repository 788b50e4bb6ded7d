//! Fallbacks for a connect that cannot start from its intended source address.

use std::io;
use std::net::IpAddr;

use super::failure::{is_exhaustion, is_local};
use crate::plan::ServicePlan;

/// Connects from the first of `origins`. If this node lacks that address and the service allows it, connects from the
/// second, the kernel's choice, and passes the error to `report`. Only Pen's services allow it, because the kernel
/// might choose a virtual address.
pub(crate) fn connect_from<O: PartialEq, T>(
    service: &ServicePlan,
    origins: [O; 2],
    mut connect: impl FnMut(O) -> io::Result<T>,
    report: impl FnOnce(&io::Error),
) -> io::Result<T> {
    let [wanted, any] = origins;
    let may_be_any = service.settings.quirks.any_source && wanted != any;
    match connect(wanted) {
        Err(error) if may_be_any && is_local(&error) && !is_exhaustion(&error) => {
            report(&error);
            connect(any)
        }
        done => done,
    }
}

/// Connects from the source address that `turn` selects, or from the next one if that has no free port towards the
/// server, or has just been removed.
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
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "that is the server's response");
    }
}

//! Explains why an address cannot be listened on, and finds the program that occupies it.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;

use cygnet_config::model::{Endpoint, Transport};
use cygnet_netlink::process::privilege::Privilege;
use cygnet_netlink::sockets::occupant::{self, Occupant};
use cygnet_traffic::plan::{ListenAt, Plan};
use cygnet_traffic::proxy::ListenError;

/// An address that cannot be listened on.
#[derive(Clone, Debug)]
pub(crate) struct ListenProblem {
    pub(crate) service: Arc<str>,
    pub(crate) address: ListenAt,
    /// The number of other ports of its range that have failed too.
    pub(crate) further: usize,
    /// The problem, worded to follow the service's name.
    pub(crate) what: String,
    /// The socket of another program that has the port.
    pub(crate) occupant: Option<Occupant>,
}

/// Two problems are equal if they have the same text, so that each is reported once.
impl PartialEq for ListenProblem {
    fn eq(&self, other: &Self) -> bool {
        (&self.service, &self.address, &self.what) == (&other.service, &other.address, &other.what)
    }
}

impl fmt::Display for ListenProblem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "service {} {}", self.service, self.what)
    }
}

impl ListenProblem {
    /// One problem for each failed entry of `listen`. A range has that of its first failed port, or its own if all have failed.
    pub(crate) fn of_all(errors: Vec<ListenError>, plan: &Plan, before: &[Self]) -> Vec<Self> {
        let mut problems = Vec::new();
        let mut ranges = BTreeMap::new();
        for error in errors {
            match plan.service(&error.service).and_then(|service| service.range_of(&error.address)) {
                Some(range) => ranges.entry((error.address.transport, range)).or_insert((error, 0)).1 += 1,
                None => problems.push(Self::new(error, 0, before)),
            }
        }
        for ((_, range), (mut first, failed)) in ranges {
            let mut further = failed - 1;
            if failed == range.ports().len() {
                first.address.endpoint = Endpoint::Range(range);
                further = 0;
            }
            problems.push(Self::new(first, further, before));
        }
        problems
    }

    /// `further`: the other failed ports of the same range. `before`: the problems of the last attempt. The program that has
    /// the port is only looked up when it is another one.
    fn new(failed: ListenError, further: usize, before: &[Self]) -> Self {
        let ListenError { service, address, error } = failed;
        let ports = match further {
            0 => address.to_string(),
            _ => format!("{address} and {further} more of its range"),
        };
        let datagrams = address.transport == Transport::Udp;
        let taken = address.endpoint.inet().filter(|_| error.kind() == ErrorKind::AddrInUse);
        let occupant = taken.and_then(|at| occupant::of(at, datagrams));
        let same = |known: &&Self| {
            known.address == address && known.occupant == occupant && known.further == further
        };
        if occupant.is_some()
            && let Some(known) = before.iter().find(same)
        {
            return Self { service, ..known.clone() };
        }
        let has_left = |known: &&Self| known.address == address && known.occupant.is_some();
        if taken.is_some()
            && occupant.is_none()
            && let Some(known) = before.iter().find(has_left)
        {
            // The other program has just released the port. The next attempt succeeds, or has another reason.
            return Self { service, occupant: None, ..known.clone() };
        }
        let why = match occupant {
            Some(occupant) => occupant.has_the_port(),
            None => Privilege::NetBindService.explain(&error),
        };
        let what = format!("cannot listen on {ports}: {why}");
        Self { service, address, further, what, occupant }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_program_that_has_a_port_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = ListenAt::tcp(listener.local_addr().unwrap());
        let failed = || {
            let error = ErrorKind::AddrInUse.into();
            ListenError { service: "web".into(), address: address.clone(), error }
        };
        let problem = ListenProblem::new(failed(), 0, &[]);
        let who = format!("(process {}) has the port", std::process::id());
        assert!(
            problem.to_string().starts_with("service web cannot listen on 127.0.0.1:"),
            "{}",
            problem.what
        );
        assert!(problem.what.ends_with(&who), "{}", problem.what);
        let known = ListenProblem { what: "known".into(), ..problem };
        assert_eq!(
            ListenProblem::new(failed(), 0, std::slice::from_ref(&known)),
            known,
            "it is not looked up again"
        );
        drop(listener);
        let left = ListenProblem::new(failed(), 0, std::slice::from_ref(&known));
        assert_eq!(left, known, "nobody is told again when it leaves in between");
        let text = ListenProblem::new(failed(), 0, &[left]).what;
        assert!(!text.contains("process") && text != "known", "{text}");
    }
}

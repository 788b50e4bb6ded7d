//! Explains why an address cannot be listened on, and finds the program that occupies it.

use std::io::ErrorKind;
use std::sync::Arc;

use cygnet_config::model::Transport;
use cygnet_netlink::process::privilege::Privilege;
use cygnet_netlink::sockets::occupant::{self, Occupant};
use cygnet_traffic::plan::ListenAt;
use cygnet_traffic::proxy::ListenError;

/// An address that cannot be listened on.
#[derive(Clone, Debug)]
pub(crate) struct ListenProblem {
    pub(crate) service: Arc<str>,
    pub(crate) address: ListenAt,
    /// The whole problem in one line.
    pub(crate) text: String,
    /// The socket of another program that has the port.
    pub(crate) occupant: Option<Occupant>,
}

/// Two problems are equal if they have the same text, so that each is reported once.
impl PartialEq for ListenProblem {
    fn eq(&self, other: &Self) -> bool {
        (&self.service, &self.address, &self.text) == (&other.service, &other.address, &other.text)
    }
}

impl ListenProblem {
    /// `before`: the problems of the last attempt. The program that has the port is only looked up when it is
    /// another one.
    pub(crate) fn new(failed: ListenError, before: &[Self]) -> Self {
        let ListenError { service, address, error } = failed;
        let datagrams = address.transport == Transport::Udp;
        let taken = address.endpoint.inet().filter(|_| error.kind() == ErrorKind::AddrInUse);
        let occupant = taken.and_then(|at| occupant::of(at, datagrams));
        let same = |known: &&Self| known.address == address && known.occupant == occupant;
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
        let text = format!("service {service} cannot listen on {address}: {why}");
        Self { service, address, text, occupant }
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
        let problem = ListenProblem::new(failed(), &[]);
        let who = format!("(process {}) has the port", std::process::id());
        assert!(problem.text.starts_with("service web cannot listen on 127.0.0.1:"), "{}", problem.text);
        assert!(problem.text.ends_with(&who), "{}", problem.text);
        let known = ListenProblem { text: "known".into(), ..problem };
        assert_eq!(
            ListenProblem::new(failed(), std::slice::from_ref(&known)),
            known,
            "it is not looked up again"
        );
        drop(listener);
        let left = ListenProblem::new(failed(), std::slice::from_ref(&known));
        assert_eq!(left, known, "nobody is told again when it leaves in between");
        let text = ListenProblem::new(failed(), &[left]).text;
        assert!(!text.contains("process") && text != "known", "{text}");
    }
}

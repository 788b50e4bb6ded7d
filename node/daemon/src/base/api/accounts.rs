//! Resolves the roles in the node's file to users and groups of this machine.

use cygnet_base::events::{EventLog, Fault};
use cygnet_config::model::{ApiRoles, Grantee};
use cygnet_netlink::process::account;

use super::roles::{Principal, Roles};

const NO_ACCESS: Fault =
    Fault::alert("node", "of [roles] gets no access", "correct the node file, and restart");

/// Resolves the names. An unknown name grants nothing and is reported: the balancer must start even without its
/// directory service.
pub(crate) fn resolve(roles: &ApiRoles, events: &EventLog) -> Roles {
    let list =
        |names: &[Grantee]| names.iter().filter_map(|grantee| resolve_principal(grantee, events)).collect();
    Roles { operators: list(&roles.operators), readers: list(&roles.readers) }
}

fn resolve_principal(grantee: &Grantee, events: &EventLog) -> Option<Principal> {
    let (what, found) = match grantee {
        Grantee::Everybody => return Some(Principal::Everybody),
        Grantee::Certificate(name) => return Some(Principal::Certificate(name.clone())),
        Grantee::User(name) => {
            let user = account::user(name).map(|user| user.map(|user| Principal::User(user.uid)));
            (format!("user {name}"), user)
        }
        Grantee::Group(name) => {
            (format!("group {name}"), account::group(name).map(|gid| gid.map(Principal::Group)))
        }
    };
    let why = match found {
        Ok(Some(who)) => return Some(who),
        Ok(None) => "there is none on this machine".to_owned(),
        Err(error) => format!("looking it up failed: {error}"),
    };
    events.raise_for(&NO_ACCESS, &what, why);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_names_permit_no_client_and_are_reported() {
        let events = EventLog::default();
        let user = |name: &str| Grantee::User(name.to_owned());
        let roles = ApiRoles {
            operators: vec![user("root"), user("no-such-user")],
            readers: vec![Grantee::Group("root".to_owned()), Grantee::Everybody],
        };
        let resolved = resolve(&roles, &events);
        assert_eq!(resolved.operators, [Principal::User(0)]);
        assert_eq!(resolved.readers, [Principal::Group(0), Principal::Everybody]);
        let reported = events.newest(10, |_| true);
        assert_eq!(reported.len(), 1);
        assert!(reported[0].what.contains("user no-such-user"), "{reported:?}");
    }
}

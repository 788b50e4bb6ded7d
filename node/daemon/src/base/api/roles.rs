//! Access control: who may read, and who may change something. Local callers are identified by user and
//! groups, which the kernel reports (SO_PEERCRED and SO_PEERGROUPS, unix(7)); remote ones by the name in
//! their certificate.

use std::fmt;
use std::net::IpAddr;

use axum::extract::Request;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::IncomingStream;
use cygnet_netlink::process::account;
use tokio::net::UnixStream;

use super::handler::error_response;
use super::socket::LocalListener;
use super::types::{ApiError, ErrorCode};

/// Requests that change nothing although they have a body.
const READ_ONLY_POSTS: [&str; 2] = ["/v1/config/check", "/v1/config/diff"];

/// The routes that give access to others. A machine that joins with a token gets the key of the authority, and a
/// backup has it.
const ACCESS_GRANTING_ROUTES: [&str; 3] = ["/v1/access", "/v1/backup", "/v1/cluster/tokens"];

/// The client of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A user of this machine.
    Local {
        /// The user id.
        uid: u32,
        /// The ids of all its groups.
        gids: Vec<u32>,
    },
    /// A remote user.
    Remote {
        /// The name in the certificate.
        name: String,
        /// The user's IP address.
        from: IpAddr,
    },
    /// A process of this node: a service or a check uses the API socket as its server, on behalf of unknown clients.
    Node,
}

impl fmt::Display for Caller {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { uid, .. } => write!(out, "user {uid}"),
            Self::Remote { name, from } => write!(out, "certificate {name} from {from}"),
            Self::Node => out.write_str("the node itself"),
        }
    }
}

impl Caller {
    /// Identifies the client by the socket's credentials; `None` if the kernel reports none. `is_node` gets a process
    /// id.
    pub(crate) fn of(stream: &UnixStream, is_node: impl Fn(u32) -> bool) -> Option<Self> {
        let credentials = stream.peer_cred().ok()?;
        if credentials.pid().and_then(|pid| u32::try_from(pid).ok()).is_some_and(is_node) {
            return Some(Self::Node);
        }
        let mut gids = account::peer_groups(stream).unwrap_or_default();
        gids.push(credentials.gid());
        Some(Self::Local { uid: credentials.uid(), gids })
    }
}

/// A user, a group or a certificate that can be granted a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A user, by id.
    User(u32),
    /// The members of a group, by id.
    Group(u32),
    /// Every owner of a certificate with this name.
    Certificate(String),
    /// All users of this machine, or all certificates that the authority has signed for users.
    Everybody,
}

impl Principal {
    fn is(&self, caller: &Caller) -> bool {
        match (self, caller) {
            (Self::User(user), Caller::Local { uid, .. }) => uid == user,
            (Self::Group(group), Caller::Local { gids, .. }) => gids.contains(group),
            (Self::Certificate(known), Caller::Remote { name, .. }) => name == known,
            (who, _) => *who == Self::Everybody,
        }
    }
}

/// The permissions of callers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// Callers who may change something, besides root and the user of this program.
    pub operators: Vec<Principal>,
    /// Callers who may read.
    pub readers: Vec<Principal>,
}

/// The permissions of one caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Denied,
    Reader,
    Operator,
    /// An operator on this machine. Only this role may grant access to others, and choose programs to run.
    Host,
}

impl Roles {
    /// Determines the role of a caller. `own` is the user of this program, who could do everything anyway,
    /// like root.
    fn role(&self, caller: &Caller, own: u32) -> Role {
        let any = |list: &[Principal]| list.iter().any(|who| who.is(caller));
        let is_here = matches!(caller, Caller::Local { .. });
        if matches!(caller, Caller::Local { uid, .. } if *uid == 0 || *uid == own) || any(&self.operators) {
            if is_here { Role::Host } else { Role::Operator }
        } else if any(&self.readers) {
            Role::Reader
        } else {
            Role::Denied
        }
    }
}

/// The role that a request needs.
fn required_role(method: &Method, path: &str) -> Role {
    let reads = [Method::GET, Method::HEAD].contains(method) || READ_ONLY_POSTS.contains(&path);
    match path {
        _ if reads => Role::Reader,
        _ if ACCESS_GRANTING_ROUTES.contains(&path) => Role::Host,
        _ => Role::Operator,
    }
}

/// Whether a request changes something.
pub(crate) fn changes_something(method: &Method, path: &str) -> bool {
    required_role(method, path) >= Role::Operator
}

impl Connected<IncomingStream<'_, LocalListener>> for ConnectedCaller {
    fn connect_info(stream: IncomingStream<'_, LocalListener>) -> Self {
        stream.remote_addr().clone()
    }
}

/// The client of a connection, as axum passes it to requests.
#[derive(Clone, Debug)]
pub(crate) struct ConnectedCaller {
    pub(crate) caller: Option<Caller>,
    pub(crate) role: Role,
}

impl ConnectedCaller {
    /// An unidentified client.
    pub(crate) const UNKNOWN: Self = Self { caller: None, role: Role::Denied };

    /// The name in the certificate of a caller on another machine.
    pub(crate) fn remote_name(&self) -> Option<&str> {
        if let Some(Caller::Remote { name, .. }) = &self.caller { Some(name) } else { None }
    }

    /// Without `roles`, the file mode of the socket has already decided on access.
    pub(crate) fn new(caller: Option<Caller>, roles: Option<&Roles>) -> Self {
        let role = match (&caller, roles) {
            (Some(Caller::Node), _) | (None, Some(_)) => Role::Denied,
            (Some(caller), Some(roles)) => roles.role(caller, account::own_user()),
            (_, None) => Role::Host,
        };
        Self { caller, role }
    }
}

/// Lets a request pass, or refuses it and names the missing permission.
pub(crate) async fn check(
    ConnectInfo(ConnectedCaller { caller, role }): ConnectInfo<ConnectedCaller>,
    request: Request,
    next: Next,
) -> Response {
    if role >= required_role(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    if caller == Some(Caller::Node) {
        let error = "the API's socket cannot be the server of a service or a check";
        return error_response(ApiError::new(ErrorCode::Forbidden, error, "use [remote] in the node file"));
    }
    let who = caller.as_ref().map_or_else(|| "an unidentified caller".to_owned(), ToString::to_string);
    let (what, list) = match role {
        Role::Denied => ("neither read nor change anything here", "readers"),
        Role::Reader => ("read, but change nothing", "operators"),
        Role::Operator | Role::Host => {
            let error = format!("{who} may not give access to others");
            return error_response(ApiError::new(
                ErrorCode::Forbidden,
                error,
                "run the command on the node itself",
            ));
        }
    };
    let setting = match caller {
        Some(Caller::Remote { .. }) => format!("add the name to `{list}` in [remote]"),
        _ => format!("add the user or a group of it to `{list}` in [roles]"),
    };
    let remedy = format!("ask an operator, or {setting} of the node file");
    error_response(ApiError::new(ErrorCode::Forbidden, format!("{who} may {what}"), remedy))
}

#[cfg(test)]
impl Caller {
    /// The ids of this process, from `id`.
    pub(crate) fn own() -> (u32, Vec<u32>) {
        let id = |what: &str| {
            let output = std::process::Command::new("id").arg(what).output().expect("id runs");
            let words = String::from_utf8_lossy(&output.stdout).into_owned();
            words.split_whitespace().map(|word| word.parse().expect("a number")).collect::<Vec<u32>>()
        };
        (id("-u")[0], id("-G"))
    }

    pub(crate) fn parts(&self) -> (u32, Vec<u32>) {
        let Self::Local { uid, gids } = self else { panic!("{self} is not on this machine") };
        let mut gids = gids.clone();
        gids.sort_unstable();
        gids.dedup();
        (*uid, gids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(uid: u32, gids: &[u32]) -> Caller {
        Caller::Local { uid, gids: gids.to_vec() }
    }

    #[test]
    fn operators_can_write_readers_can_read_and_others_are_denied() {
        let roles = Roles {
            operators: vec![Principal::User(1000), Principal::Group(50)],
            readers: vec![Principal::Group(60), Principal::User(1001)],
        };
        let role = |uid, gids| roles.role(&caller(uid, gids), 900);
        assert_eq!([role(1000, &[1]), role(7, &[1, 50]), role(7, &[60, 50])], [Role::Host; 3]);
        assert_eq!([role(1001, &[]), role(7, &[1, 60])], [Role::Reader; 2]);
        assert_eq!(role(7, &[1000]), Role::Denied, "a group is not the user of the same number");
        assert_eq!([role(0, &[]), role(900, &[])], [Role::Host; 2], "root, and the program's own user");
    }

    #[test]
    fn a_certificate_name_is_not_a_local_user_and_cannot_issue_certificates() {
        let anna = || vec![Principal::Certificate("anna".to_owned())];
        let roles = Roles { operators: anna(), readers: vec![Principal::User(0)] };
        let afar = |name: &str| Caller::Remote { name: name.to_owned(), from: IpAddr::from([10, 0, 0, 9]) };
        assert_eq!(roles.role(&afar("anna"), 0), Role::Operator);
        assert_eq!([roles.role(&afar("eve"), 0), roles.role(&afar("0"), 0)], [Role::Denied; 2]);
        assert_eq!(roles.role(&caller(7, &[]), 900), Role::Denied);
        assert!(
            ACCESS_GRANTING_ROUTES.iter().all(|path| required_role(&Method::POST, path) > Role::Operator)
        );
        assert_eq!(afar("anna").to_string(), "certificate anna from 10.0.0.9");
    }

    #[test]
    fn a_wildcard_grants_read_access_to_all() {
        let roles = Roles { operators: Vec::new(), readers: vec![Principal::Everybody] };
        assert_eq!(roles.role(&caller(7, &[]), 900), Role::Reader);
        for roles in [Some(&roles), None] {
            assert_eq!(
                ConnectedCaller::new(Some(Caller::Node), roles).role,
                Role::Denied,
                "except for the node itself"
            );
        }
    }

    #[test]
    fn readers_can_use_only_read_only_routes() {
        assert_eq!(required_role(&Method::GET, "/v1/status"), Role::Reader);
        for path in READ_ONLY_POSTS {
            assert_eq!(required_role(&Method::POST, path), Role::Reader);
        }
        for (method, path) in
            [(Method::POST, "/v1/config/apply"), (Method::POST, "/v1/switchover"), (Method::DELETE, "/")]
        {
            assert_eq!(required_role(&method, path), Role::Operator);
        }
    }
}

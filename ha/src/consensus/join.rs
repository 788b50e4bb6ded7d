//! How a node becomes a member: with a token, once.
//!
//! ```text
//!   joiner ── TLS, the authority pinned by the token ──> any member with traffic
//!          ── JoinAsk: token, name, address, public key ──>
//!                         the token is checked and used up in the log, the key is signed
//!          <── JoinAnswer: number, certificate, members ──
//! ```

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::authority::{Authority, CERTIFICATE_DAYS, Who, fingerprint, key_hash, verify_peer};
use cygnet_base::clock::unix_ms;
use cygnet_base::events::{NODE_REFUSED, Severity};
use cygnet_base::release::{self, RELEASE};
use openssl::pkey::PKey;
use openssl::x509::X509;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::core::{Begin, Core, CoreSettings};
use super::credentials::{Credentials, CredentialsError, IdentityFile, give_to_owner, has_other_authority};
use super::frame::{Frame, JoinRequest, JoinResponse, decode_header};
use super::handle::ProposeError;
use super::limits::HANDSHAKE_TIMEOUT;
use super::link::connect_pinned;
use super::removal;
use super::shared::Shared;
use super::store::Identity;
use super::store::redb::{FILE_NAME, RedbStore};
use super::token::JoinToken;
use super::transport::read_frame;
use crate::state::{AddMember, CreateToken, Kind, MemberRecord, Refusal, Standing, State, Token, WireMember};

const SUBJECT: &str = "cluster";

/// Timeout of a whole join: two commits, and time for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Attempts to add a member, because two members may admit nodes at the same moment.
const ATTEMPTS: usize = 4;

/// A node that begins a cluster or joins one.
#[derive(Clone, Debug)]
pub struct Newcomer {
    /// Name of the cluster.
    pub cluster: String,
    /// The node's name.
    pub name: String,
    /// The address on which the node listens for its peers.
    pub address: SocketAddr,
    /// The node carries no traffic.
    pub witness: bool,
}

/// Why a node did not become a member. Nothing was changed, but for a key that the next attempt uses.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The node is a member already.
    #[error(
        "this node is {name} of the cluster {cluster} already; to start over, stop it and clear {directory}"
    )]
    Member {
        /// The node's name in that cluster.
        name: String,
        /// The name of that cluster.
        cluster: String,
        /// The state directory.
        directory: String,
    },
    /// There is a log of a cluster with a list of members.
    #[error("there is the log of a cluster in {0} already; move it away to start over")]
    Log(String),
    /// The directory has a CA, which would be lost.
    #[error(
        "{0} has the CA of a cluster, which is never replaced; to bring that cluster back, run `cygnet restore` with its \
         backup. Either way, first move authority.crt and authority.key away"
    )]
    Authority(String),
    /// The credentials cannot be read or written.
    #[error(transparent)]
    Files(#[from] CredentialsError),
    /// OpenSSL or the store has failed.
    #[error("{0}")]
    Internal(String),
    /// The other node cannot be reached.
    #[error("cannot reach {address}: {error}; is the node there running, and the port open?")]
    Unreachable {
        /// The other node's address.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// The cluster has refused the request.
    #[error("refused: {0}")]
    Refused(String),
}

impl JoinError {
    /// Whether this user may not read or write the node's files.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        let Self::Files(CredentialsError::File { error, .. }) = self else { return false };
        error.kind() == std::io::ErrorKind::PermissionDenied
    }
}

pub(super) fn internal(error: impl ToString) -> JoinError {
    JoinError::Internal(error.to_string())
}

/// Creates a token, and the record of it that the cluster stores.
///
/// # Errors
/// The system has no randomness.
pub fn new_token(
    authority: [u8; 32],
    witness: bool,
    learner: bool,
    ttl: Duration,
    author: &str,
) -> Result<(JoinToken, CreateToken), openssl::error::ErrorStack> {
    let token = JoinToken::create(authority)?;
    let now = unix_ms();
    let kept = Token {
        id: token.id,
        hash: token.hash().to_vec(),
        witness,
        learner,
        expires_unix_ms: now.saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
        author: author.to_owned(),
        used_by: 0,
    };
    Ok((token, CreateToken { token: Some(kept), unix_ms: now }))
}

/// Checks that the directory belongs to no member, and has no CA but the one that an interrupted join has `pinned`.
pub(super) fn check_not_a_member(directory: &Path, pinned: Option<[u8; 32]>) -> Result<(), JoinError> {
    if let Some(known) = IdentityFile::load(directory)? {
        let directory = directory.display().to_string();
        return Err(JoinError::Member { name: known.name, cluster: known.cluster, directory });
    }
    if directory.join(FILE_NAME).exists() {
        return Err(JoinError::Log(directory.display().to_string()));
    }
    if has_other_authority(directory, pinned)? {
        return Err(JoinError::Authority(directory.display().to_string()));
    }
    Ok(())
}

/// Creates a cluster with this node: its authority, this node's certificate, the log, and a token for the second node
/// that expires after `ttl`.
///
/// # Errors
/// This node is a member already, or the files cannot be written.
pub fn init(directory: &Path, new: &Newcomer, ttl: Duration, author: &str) -> Result<JoinToken, JoinError> {
    check_not_a_member(directory, None)?;
    let authority = Authority::create(&new.cluster).map_err(internal)?;
    found(directory, new, (State::default(), authority), ttl, author)
}

/// Writes the files of a cluster that begins with this state and this authority, and has only the node `new`.
pub(super) fn found(
    directory: &Path,
    new: &Newcomer,
    (mut state, authority): (State, Authority),
    ttl: Duration,
    author: &str,
) -> Result<JoinToken, JoinError> {
    removal::clear(directory)?;
    let id = state.members().next_id();
    let key = Credentials::key_for_joining(directory)?;
    let public = key.public_key_to_der().map_err(internal)?;
    let who = Who { cluster: new.cluster.clone(), id, name: new.name.clone() };
    let public_key = PKey::public_key_from_der(&public).map_err(internal)?;
    let certificate = authority.sign(&public_key, &who, CERTIFICATE_DAYS).map_err(internal)?;
    let pinned = fingerprint(&authority.certificate).map_err(internal)?;
    let credentials =
        Credentials { authority: authority.certificate.clone(), signer: Some(authority), certificate, key };
    let first = MemberRecord {
        id,
        name: new.name.clone(),
        address: new.address,
        // The node announces its further addresses when it runs.
        more: Vec::new(),
        witness: false,
        standing: Standing::Voter,
        key: key_hash(&public).to_vec(),
    };
    let (token, kept) = new_token(pinned, false, false, ttl, author).map_err(internal)?;
    state.begin_again(first.clone(), &kept).map_err(internal)?;
    credentials.save(directory)?;
    let identity = Identity { cluster: new.cluster.clone(), node: id };
    let store = RedbStore::open(directory, &identity).map_err(internal)?;
    let settings =
        CoreSettings { begin: Begin::State(Box::new(state)), ..CoreSettings::new(id, vec![id], Vec::new()) };
    Core::open(settings, store).map_err(internal)?;
    // Written last, because this file makes the node a member.
    identity_of(new, id, vec![first]).save(directory)?;
    give_to_owner(directory)?;
    Ok(token)
}

fn identity_of(new: &Newcomer, id: u64, members: Vec<MemberRecord>) -> IdentityFile {
    IdentityFile {
        cluster: new.cluster.clone(),
        id,
        name: new.name.clone(),
        witness: new.witness,
        secure: true,
        members,
    }
}

/// Joins the cluster whose member listens on `address`. The node starts afterwards and fetches the log.
/// Also returns the cluster's configuration, if that member has sent one.
///
/// # Errors
/// The cause, or the cluster's reason for a refusal.
pub async fn join(
    directory: &Path,
    new: &Newcomer,
    address: SocketAddr,
    token: &JoinToken,
) -> Result<(IdentityFile, Option<String>), JoinError> {
    check_not_a_member(directory, Some(token.authority))?;
    removal::clear(directory)?;
    let key = Credentials::key_for_joining(directory)?;
    let public = key.public_key_to_der().map_err(internal)?;
    let ask = JoinRequest {
        protocol: crate::compat::PROTOCOL,
        release: RELEASE,
        token: token.id,
        secret: token.secret.to_vec(),
        name: new.name.clone(),
        address: new.address.to_string(),
        witness: new.witness,
        key: public,
        cluster: new.cluster.clone(),
    };
    let unreachable = |error| JoinError::Unreachable { address, error };
    let work = async {
        let stream = timeout(HANDSHAKE_TIMEOUT, TcpStream::connect(address)).await??;
        let (mut link, authority) = connect_pinned(token.authority, stream).await?;
        link.bytes.write_all(&Frame::JoinRequest(Box::new(ask)).encode()).await?;
        link.bytes.flush().await?;
        Ok((read_frame(&mut link.bytes, decode_header, JOIN_TIMEOUT).await?, authority))
    };
    let answered = timeout(JOIN_TIMEOUT, work).await.map_err(|late| unreachable(late.into()))?;
    let (answer, authority) = answered.map_err(|error: std::io::Error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => JoinError::Refused(error.to_string()),
        _ => unreachable(error),
    })?;
    let answer = match answer {
        Some(Frame::JoinResponse(answer)) => *answer,
        Some(Frame::Refused(reason)) => return Err(JoinError::Refused(reason)),
        _ => {
            return Err(JoinError::Refused(
                "the node there does not understand; is it of another version?".into(),
            ));
        }
    };
    if let Some(reason) = answer.refused {
        return Err(JoinError::Refused(reason));
    }
    Ok((store_membership(directory, new, key, authority, &answer)?, answer.configuration))
}

/// Stores the credentials and members of a join response.
fn store_membership(
    directory: &Path,
    new: &Newcomer,
    key: PKey<openssl::pkey::Private>,
    authority: X509,
    answer: &JoinResponse,
) -> Result<IdentityFile, JoinError> {
    let certificate = X509::from_pem(&answer.certificate).map_err(internal)?;
    let who = verify_peer(&certificate, &authority).map_err(JoinError::Refused)?;
    if who != (Who { cluster: new.cluster.clone(), id: answer.id, name: new.name.clone() }) {
        return Err(JoinError::Refused("the certificate is for another node".to_owned()));
    }
    let signer = if answer.authority_key.is_empty() {
        None
    } else {
        let pem = authority.to_pem().map_err(internal)?;
        Some(Authority::from_pem(&pem, &answer.authority_key).map_err(internal)?)
    };
    Credentials { authority, signer, certificate, key }.save(directory)?;
    let members = answer.members.iter().filter_map(WireMember::resolve).collect();
    let identity = identity_of(new, answer.id, members);
    identity.save(directory)?;
    give_to_owner(directory)?;
    Ok(identity)
}

/// Handles a join request on the cluster's side, and records the result as an event.
pub(super) async fn admit(shared: &Arc<Shared>, from: SocketAddr, ask: &JoinRequest) -> JoinResponse {
    let events = &shared.settings.events;
    match process_join(shared, ask).await {
        Ok(answer) => {
            let what = format!("{} was admitted to the cluster", ask.name);
            events.record(Severity::Info, SUBJECT, what, format!("it came from {from} with a token"));
            answer
        }
        Err(reason) => {
            let what = format!("the request of {:?} from {from} to join was refused", ask.name);
            events.record_kind(Severity::Warning, SUBJECT, NODE_REFUSED, what, reason.as_str());
            JoinResponse { refused: Some(reason), ..JoinResponse::default() }
        }
    }
}

async fn process_join(shared: &Arc<Shared>, ask: &JoinRequest) -> Result<JoinResponse, String> {
    if let Err(too_far) = release::check(ask.release) {
        return Err(format!(
            "the new node is {too_far} than the cluster; install the cluster's release on it"
        ));
    }
    if ask.cluster != shared.settings.cluster {
        let (ours, theirs) = (&shared.settings.cluster, &ask.cluster);
        return Err(format!(
            "this is the cluster {ours:?}, not {theirs:?}; correct the name in the node's file"
        ));
    }
    let security = shared.settings.security.as_ref().ok_or("the links of this cluster are not encrypted")?;
    let current = security.current();
    let signer = current.credentials.signer.as_ref();
    let signer = signer.ok_or("a witness cannot admit nodes; join through a node with traffic")?;
    let public = PKey::public_key_from_der(&ask.key).map_err(|error| error.to_string())?;
    let id = add(shared, ask).await?;
    let who = Who { cluster: ask.cluster.clone(), id, name: ask.name.clone() };
    let certificate = signer.sign(&public, &who, CERTIFICATE_DAYS).and_then(|signed| signed.to_pem());
    let authority_key = if ask.witness { Ok(Vec::new()) } else { signer.key_pem() };
    let configuration = if ask.witness {
        None
    } else {
        shared.published.load().configuration.current().map(|version| version.text.to_string())
    };
    Ok(JoinResponse {
        configuration,
        refused: None,
        id,
        certificate: certificate.map_err(|error| error.to_string())?,
        authority_key: authority_key.map_err(|error| error.to_string())?,
        members: shared.published.load().members.iter().map(WireMember::from).collect(),
    })
}

/// Consumes the token, and returns the new member's ID.
async fn add(shared: &Arc<Shared>, ask: &JoinRequest) -> Result<u64, String> {
    let key = key_hash(&ask.key).to_vec();
    for _ in 0..ATTEMPTS {
        let members = shared.published.load().members.clone();
        let token = members.token(ask.token).ok_or_else(|| Refusal::UnknownToken.to_string())?;
        let hash = openssl::sha::sha256(&ask.secret);
        if token.hash.len() != hash.len() || !openssl::memcmp::eq(&token.hash, &hash) {
            return Err(Refusal::UnknownToken.to_string());
        }
        // The response to the node's first request was lost.
        let twice = members.get(token.used_by).filter(|member| member.key == key && member.name == ask.name);
        if let Some(member) = twice {
            return Ok(member.id);
        }
        members.usable(ask.token, unix_ms()).map_err(|refusal| refusal.to_string())?;
        let member = WireMember {
            id: members.next_id(),
            name: ask.name.clone(),
            address: ask.address.clone(),
            witness: ask.witness,
            standing: Standing::Joining as i32,
            key: key.clone(),
            more: Vec::new(),
        };
        let id = member.id;
        let add = AddMember { member: Some(member), token: ask.token, unix_ms: unix_ms() };
        match shared.propose(Kind::AddMember(add)).await {
            Ok(_) => return Ok(id),
            Err(ProposeError::Refused(Refusal::IdTaken { .. })) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    Err("others join at the same moment; try again".to_owned())
}

//! Services for other machines: the API for holders of certificates, and the metrics.

pub mod types;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{ApiRoles, Whom};
use cygnet_ha::consensus::authority::{Authority, fingerprint};
use cygnet_ha::events::Severity;
use cygnet_netlink::occupant;
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::api::types::{ApiError, ErrorCode};
use crate::api::{self, router, serve_remote};
use crate::metrics::serve_metrics;
use crate::run::api::Api;
use crate::run::node::Node;
use types::{AccessGiven, NewAccess};

/// How often to retry an address that cannot be listened on: another process of this node may still use it,
/// or the address does not exist yet.
const TRY_AGAIN: Duration = Duration::from_secs(1);
/// After how many failures that is reported. An upgrade takes less.
const TOLD_AFTER: u32 = 10;

/// Serves the API to other machines, if the node's file enables that, forever.
pub(crate) async fn serve(node: Arc<Node>) {
    let (Some(remote), Some(security)) = (node.config.remote.clone(), node.security.clone()) else {
        return std::future::pending().await;
    };
    let listener = listen(&node, "the API", remote.listen, "`listen` in [remote]").await;
    let what = format!("the API listens on {}", remote.listen);
    node.events.record(Severity::Info, "node", what, "for certificates of the cluster's authority alone");
    let api = router(Arc::new(Api(Arc::clone(&node))));
    let roles = api::accounts::resolve(&remote.roles, &node.events);
    let served =
        serve_remote(listener, move || security.credentials(), api, roles, node.events.clone()).await;
    if let Err(error) = served {
        let what = "the API is not served to other machines any more";
        node.events.record(
            Severity::Alert,
            "node",
            what,
            format!("{error}; restart the node when that suits"),
        );
    }
    std::future::pending::<()>().await;
}

/// Serves the metrics, if the node's file enables that, forever.
pub(crate) async fn metrics(node: Arc<Node>) {
    let Some(address) = node.config.metrics else { return std::future::pending().await };
    let listener = listen(&node, "the metrics", address, "`metrics`").await;
    let served = serve_metrics(listener, Arc::new(Api(Arc::clone(&node)))).await;
    if let Err(error) = served {
        let why = format!("{error}; restart the node when that suits");
        node.events.record(Severity::Warning, "node", "the metrics are not served any more", why);
    }
    std::future::pending::<()>().await;
}

/// Listens for `what`. `key` is the key of the node file that has the address, for messages.
async fn listen(node: &Node, what: &str, address: SocketAddr, key: &str) -> TcpListener {
    let mut failed = 0;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) if failed == TOLD_AFTER => {
                let error = occupant::explain(&error, address, false);
                let what = format!("{what} cannot be served on {address}: {error}");
                let why = format!("tried again every second; correct {key} of the node file if it stays so");
                node.events.record(Severity::Warning, "node", what, why);
            }
            Err(_) => {}
        }
        failed = (failed + 1).min(TOLD_AFTER + 1);
        sleep(TRY_AGAIN).await;
    }
}

/// Signs a certificate for a user of the remote API.
pub(crate) fn give(node: &Node, new: &NewAccess) -> Result<AccessGiven, ApiError> {
    let refused = |error: &str, remedy: &str| Err(ApiError::new(ErrorCode::Refused, error, remedy));
    let Some(security) = &node.security else {
        let remedy = "use ssh, or begin the cluster with `cygnet cluster init`";
        return refused("the links of this cluster are not encrypted: it has no authority to sign", remedy);
    };
    let credentials = security.credentials();
    let Some(signer) = &credentials.signer else {
        return refused("this node has no key of the cluster's authority", "ask a node with traffic");
    };
    let made = sign(signer, &node.config.cluster, new);
    let (certificate, authority) = made.map_err(|error| {
        ApiError::new(
            ErrorCode::Usage,
            format!("no certificate was made: {error}"),
            "is it a public key in PEM?",
        )
    })?;
    let remote = node.config.remote.as_ref();
    let role = remote.and_then(|remote| role(&remote.roles, &new.name)).map(str::to_owned);
    let in_hex = |hash: [u8; 32]| hash.map(|byte| format!("{byte:02x}")).concat();
    let fingerprint = fingerprint(&credentials.certificate).ok().map(in_hex);
    Ok(AccessGiven { certificate, authority, listen: remote.map(|remote| remote.listen), role, fingerprint })
}

fn sign(signer: &Authority, cluster: &str, new: &NewAccess) -> Result<(String, String), ErrorStack> {
    let key = PKey::public_key_from_pem(new.public_key.as_bytes())?;
    let certificate = signer.sign_user(&key, cluster, &new.name, new.days.into())?;
    let text = |pem: Vec<u8>| String::from_utf8_lossy(&pem).into_owned();
    Ok((text(certificate.to_pem()?), text(signer.certificate.to_pem()?)))
}

/// The role that this node's file gives to a name.
fn role(roles: &ApiRoles, name: &str) -> Option<&'static str> {
    let among = |list: &[Whom]| {
        list.iter().any(|whom| match whom {
            Whom::Certificate(known) => known == name,
            whom => *whom == Whom::Everybody,
        })
    };
    match () {
        () if among(&roles.operators) => Some("operator"),
        () if among(&roles.readers) => Some("reader"),
        () => None,
    }
}

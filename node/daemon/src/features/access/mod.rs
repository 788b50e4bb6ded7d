//! Remote access to the API: its TLS listener, and the client certificates that `cygnet access create` issues.

pub(crate) mod routes;

use std::sync::Arc;

use axum::Router;
use cygnet_base::authority::{Authority, fingerprint};
use cygnet_base::events::{Fault, Severity};
use cygnet_config::model::{ApiRoles, Grantee, NodeConfig};
use cygnet_ha::consensus::Security;
use data_encoding::HEXLOWER;
use openssl::error::ErrorStack;
use openssl::pkey::PKey;

use crate::base::api::listen::listen;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{self, serve_remote};
use crate::shared::context::NodeContext;
use crate::shared::tasks::Tasks;
use crate::types::access::{AccessGranted, NewAccess};

const ENDED: Fault = Fault::alert(
    "node",
    "the API is not served to other machines any more",
    "restart the node when convenient",
);

pub(crate) fn start_tasks(tasks: &mut Tasks, security: Option<Arc<Security>>, api: Router) {
    tasks.spawn(serve(tasks.node(), security, api));
}

/// Serves the API to other machines. Runs until it is dropped.
async fn serve(node: Arc<NodeContext>, security: Option<Arc<Security>>, api: Router) {
    let (Some(remote), Some(security)) = (&node.config.remote, security) else {
        return std::future::pending().await;
    };
    let listener = listen(&node.events, "the API", remote.listen, "`listen` in [remote]").await;
    let what = format!("the API listens on {}", remote.listen);
    node.events.record(Severity::Info, "node", what, "clients need a certificate of the cluster's CA");

    let roles = api::accounts::resolve(&remote.roles, &node.events);
    let served =
        serve_remote(listener, move || security.credentials(), api, roles, node.events.clone()).await;
    if let Err(error) = served {
        node.events.raise(&ENDED, error);
    }
    std::future::pending::<()>().await;
}

/// Signs a certificate for a user of the remote API.
fn issue(
    config: &NodeConfig,
    security: Option<&Security>,
    new: &NewAccess,
) -> Result<AccessGranted, ApiError> {
    let refused = |error: &str, remedy: &str| Err(ApiError::new(ErrorCode::Refused, error, remedy));
    let Some(security) = security else {
        let remedy = "use ssh, or begin the cluster with `cygnet cluster init`";
        return refused("the links of this cluster are not encrypted: it has no authority to sign", remedy);
    };
    let credentials = security.credentials();
    let Some(signer) = &credentials.signer else {
        return refused(
            "this node has no key of the cluster's authority",
            "run the command on a node with traffic",
        );
    };
    let signed = sign(signer, &config.cluster, new);
    let (certificate, authority) = signed.map_err(|error| {
        ApiError::new(
            ErrorCode::Usage,
            format!("no certificate was made: {error}"),
            "is it a public key in PEM?",
        )
    })?;
    let remote = config.remote.as_ref();
    let role = remote.and_then(|remote| role_of_name(&remote.roles, &new.name)).map(str::to_owned);
    let fingerprint = fingerprint(&credentials.certificate).ok().map(|hash| HEXLOWER.encode(&hash));
    Ok(AccessGranted {
        certificate,
        authority,
        listen: remote.map(|remote| remote.listen),
        role,
        fingerprint,
    })
}

fn sign(signer: &Authority, cluster: &str, new: &NewAccess) -> Result<(String, String), ErrorStack> {
    let key = PKey::public_key_from_pem(new.public_key.as_bytes())?;
    let certificate = signer.sign_user(&key, cluster, &new.name, new.days.into())?;
    let text = |pem: Vec<u8>| String::from_utf8_lossy(&pem).into_owned();
    Ok((text(certificate.to_pem()?), text(signer.certificate.to_pem()?)))
}

/// The role that this node's file gives to a name.
fn role_of_name(roles: &ApiRoles, name: &str) -> Option<&'static str> {
    let among = |list: &[Grantee]| {
        list.iter().any(|grantee| match grantee {
            Grantee::Certificate(known) => known == name,
            grantee => *grantee == Grantee::Everybody,
        })
    };
    match () {
        () if among(&roles.operators) => Some("operator"),
        () if among(&roles.readers) => Some("reader"),
        () => None,
    }
}

//! The certificates that the cluster stores with their keys, as the API handles them.

use std::path::Path;
use std::sync::Arc;

use cygnet_ha::clock::unix_s;
use cygnet_ha::consensus::PrivatePem;
use cygnet_ha::state::SealedCertificate;
use cygnet_traffic::health::Password;
use cygnet_traffic::tls::{Parts, bundle, facts};

use super::types::{KeptCertificate, KeptContent, KeptList, PemText, PutCertificate, RemoveCertificate};
use crate::api::types::{ApiError, ErrorCode};
use crate::run::api::refused;
use crate::run::node::Node;

/// All stored certificates, with what this node can say of each.
pub(crate) fn list(node: &Node) -> KeptList {
    let (sealed, open) = (node.log.certificates(), node.kept.watch().borrow().clone());
    let view = |(name, sealed): (&str, &Arc<SealedCertificate>)| {
        kept(node, name, sealed, open.get(name).and_then(Option::as_ref))
    };
    KeptList { certificates: sealed.iter().map(view).collect() }
}

fn kept(node: &Node, name: &str, sealed: &SealedCertificate, pem: Option<&PrivatePem>) -> KeptCertificate {
    let cluster = Arc::clone(&node.running.borrow().cluster);
    let services = cluster.kept_certificates().remove(name).unwrap_or_default();
    let now = unix_s();
    let content = pem.and_then(|pem| facts(pem).ok()).map(|known| KeptContent {
        names: known.names,
        not_after: known.lifetime.ends,
        left_s: known.lifetime.ends.saturating_sub(now),
        stage: known.lifetime.stage(now),
    });
    KeptCertificate {
        name: name.to_owned(),
        author: sealed.author.clone(),
        unix_ms: sealed.put_ms,
        services: services.into_iter().map(str::to_owned).collect(),
        content,
        password: pem.is_some_and(is_password),
    }
}

fn is_password(kept: &PrivatePem) -> bool {
    Password::of_kept(kept).is_some()
}

fn part(text: &PemText) -> (&Path, &[u8]) {
    (Path::new(&text.file), text.text.as_bytes())
}

/// Checks a certificate on this node, and stores it on all nodes.
pub(crate) async fn put(node: &Node, new: PutCertificate) -> Result<KeptCertificate, ApiError> {
    let PutCertificate { name, certificate, password, key, chain, replace, author } = new;
    let known = node.kept.watch().borrow().get(&name).cloned().flatten();
    if replace && known.is_some_and(|known| is_password(&known) != password.is_some()) {
        let error =
            format!("{name} is not of this kind: a certificate and a password do not replace each other");
        return Err(ApiError::new(ErrorCode::Refused, error, "choose another name, and `add` it"));
    }
    // The library may take long over a long key.
    let checked = tokio::task::spawn_blocking(move || {
        if let Some(PemText { file, text }) = password {
            let password = Password::of_file(text.as_bytes());
            return password.map(|password| password.to_kept()).map_err(|why| format!("{file}: {why}"));
        }
        let (key, chain) = (key.as_ref().map(part), chain.as_ref().map(part));
        bundle(&Parts { certificate: part(&certificate), key, chain }).map_err(|error| error.to_string())
    });
    let pem = match checked.await {
        Ok(Ok(pem)) => pem,
        // The remedy is part of the text, after a colon.
        Ok(Err(error)) => {
            return Err(ApiError::new(ErrorCode::Refused, error, "nothing was changed"));
        }
        Err(error) => return Err(ApiError::new(ErrorCode::Error, error.to_string(), "see the node's log")),
    };
    node.log.put_certificate(&name, &pem, replace, &author).await.map_err(refused)?;
    let sealed = node.log.certificates();
    let sealed = sealed.get(&name).ok_or_else(|| {
        ApiError::new(ErrorCode::Refused, "somebody else has removed it at the same time", "add it again")
    })?;
    Ok(kept(node, &name, sealed, Some(&pem)))
}

/// Deletes a certificate on all nodes. Refused while services use it; the error names them.
pub(crate) async fn remove(node: &Node, which: &RemoveCertificate) -> Result<(), ApiError> {
    let cluster = Arc::clone(&node.running.borrow().cluster);
    if let Some(services) = cluster.kept_certificates().get(which.name.as_str()) {
        let error = format!("certificate {} is in use by service {}", which.name, services.join(", "));
        let remedy =
            "give it another `certificate` first, or renew this one with `cygnet certificate replace`";
        return Err(ApiError::new(ErrorCode::Refused, error, remedy));
    }
    node.log.remove_certificate(&which.name).await.map(drop).map_err(refused)
}

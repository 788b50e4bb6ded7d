//! The certificates that the cluster stores with their keys, as the API handles them.

use std::path::Path;
use std::sync::Arc;

use cygnet_base::clock::unix_s;
use cygnet_base::names::listed;
use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::CLUSTER_CERTIFICATE;
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::consensus::credentials::AUTHORITY_CERTIFICATE;
use cygnet_ha::state::{EncryptedCertificate, Refusal};
use cygnet_traffic::health::Password;
use cygnet_traffic::plan::served_names;
use cygnet_traffic::tls::{Flaw, KeptCertificates, Parts, bundle, facts, flaws_of};

use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::task;
use crate::features::acme::Acme;
use crate::shared::context::NodeContext;
use crate::types::certificates::{
    CertificateContent, LocalCertificate, PemText, PutCertificate, RemoveCertificate, StoredCertificate,
    StoredCertificates,
};

pub(crate) struct CertificateStore {
    pub(crate) node: Arc<NodeContext>,
    /// The decrypted certificates, as the replicated log passes them to the data path.
    pub(crate) kept: Arc<KeptCertificates>,
    pub(crate) acme: Arc<Acme>,
}

impl CertificateStore {
    /// All stored certificates, with their contents if this node can decrypt them.
    pub(crate) fn list(&self) -> StoredCertificates {
        let (sealed, open) = (self.node.log.certificates(), self.kept.watch().borrow().clone());
        let view = |(name, sealed): (&str, &Arc<EncryptedCertificate>)| {
            self.describe(name, sealed, open.get(name).and_then(Option::as_ref))
        };
        let certificates = sealed.iter().map(view).collect();
        StoredCertificates { certificates, acme: self.acme.certificates(), local: self.local() }
    }

    fn local(&self) -> Vec<LocalCertificate> {
        let cluster = Arc::clone(&self.node.running.borrow().configured);
        let authority_file = self.node.config.state_dir.join(AUTHORITY_CERTIFICATE);
        let describe = |(names, services): (Vec<String>, Vec<&str>)| LocalCertificate {
            left_s: self.kept.local.lifetime(&names).map(|lifetime| lifetime.ends - unix_s()),
            names,
            services: services.into_iter().map(str::to_owned).collect(),
            authority_file: authority_file.display().to_string(),
        };
        cluster.local_certificates().into_iter().map(describe).collect()
    }

    fn describe(
        &self,
        name: &str,
        sealed: &EncryptedCertificate,
        pem: Option<&PrivatePem>,
    ) -> StoredCertificate {
        let cluster = Arc::clone(&self.node.running.borrow().cluster);
        let services = cluster.stored_secrets().remove(name).unwrap_or_default();
        let now = unix_s();
        let content = pem.and_then(|pem| facts(pem).ok()).map(|known| CertificateContent {
            names: known.names,
            not_after: known.lifetime.ends,
            left_s: known.lifetime.ends.saturating_sub(now),
            stage: known.lifetime.stage(now),
        });
        StoredCertificate {
            name: name.to_owned(),
            author: sealed.author.clone(),
            unix_ms: sealed.put_ms,
            services: services.into_iter().map(str::to_owned).collect(),
            content,
            password: pem.is_some_and(is_password),
            warnings: Vec::new(),
        }
    }

    /// Checks a certificate on this node, and stores it on all nodes.
    pub(crate) async fn put(&self, new: PutCertificate) -> Result<StoredCertificate, ApiError> {
        let PutCertificate { name, certificate, password, key, chain, replace, force, author } = new;
        let stores_password = password.is_some();
        let known = self.kept.watch().borrow().get(&name).cloned().flatten();
        if replace && known.as_ref().is_some_and(|known| is_password(known) != stores_password) {
            let error =
                format!("{name} is not of this kind: a certificate and a password do not replace each other");
            return Err(ApiError::new(ErrorCode::Refused, error, "choose another name, and `add` it"));
        }
        // The TLS library can be slow with a large key.
        let checked = task::spawn_blocking(move || {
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
            Err(error) => {
                return Err(ApiError::new(ErrorCode::Error, error.to_string(), "see the node's log"));
            }
        };
        let names = self.served_names(&name);
        let flaws = flaws_for(&name, &pem, names.as_deref().unwrap_or_default());
        if let Some((present, names)) = known.zip(names).filter(|_| replace && !force) {
            refuse_if_worse(&flaws, &flaws_for(&name, &present, &names), &names)?;
        }
        let stored = self.node.log.put_certificate(&name, &pem, replace, &author).await;
        stored.map_err(|error| if stores_password { password_error(error) } else { error.into() })?;
        let sealed = self.node.log.certificates();
        let sealed = sealed.get(&name).ok_or_else(|| {
            ApiError::new(
                ErrorCode::Refused,
                "another command has removed it at the same time",
                "add it again",
            )
        })?;
        let warnings = flaws.iter().map(|flaw| format!("{}; {}", flaw.what, flaw.remedy)).collect();
        Ok(StoredCertificate { warnings, ..self.describe(&name, sealed, Some(&pem)) })
    }

    /// The host names of the services that use a stored certificate; `None` if none does.
    fn served_names(&self, name: &str) -> Option<Vec<String>> {
        let cluster = Arc::clone(&self.node.running.borrow().configured);
        let mut served = served_names(&cluster);
        let services = cluster.stored_secrets().remove(name)?;
        Some(services.into_iter().filter_map(|service| served.remove(service)).flatten().collect())
    }

    /// Deletes a certificate on all nodes. Refused while services use it; the error names them.
    pub(crate) async fn remove(&self, which: &RemoveCertificate) -> Result<(), ApiError> {
        let cluster = Arc::clone(&self.node.running.borrow().cluster);
        if let Some(services) = cluster.stored_secrets().get(which.name.as_str()) {
            if self.kept.watch().borrow().get(&which.name).and_then(Option::as_ref).is_some_and(is_password) {
                let error = format!("password {} is in use by {}", which.name, listed(services));
                let remedy =
                    "take it out of the configuration first, or change it with `cygnet password replace`";
                return Err(ApiError::new(ErrorCode::Refused, error, remedy));
            }
            let error = format!("certificate {} is in use by service {}", which.name, listed(services));
            let remedy =
                "give it another `certificate` first, or renew this one with `cygnet certificate replace`";
            return Err(ApiError::new(ErrorCode::Refused, error, remedy));
        }
        self.node.log.remove_certificate(&which.name).await.map(drop).map_err(ApiError::from)
    }
}

/// Why clients of these host `names` would refuse a certificate. A password has no flaws.
fn flaws_for(name: &str, pem: &PrivatePem, names: &[String]) -> Vec<Flaw> {
    flaws_of(&format!("{CLUSTER_CERTIFICATE}{name}"), pem, names, unix_s()).unwrap_or_default()
}

/// Refuses a certificate that would cost clients who accept the `present` one.
fn refuse_if_worse(new: &[Flaw], present: &[Flaw], names: &[String]) -> Result<(), ApiError> {
    let is_worse = |flaw: &&Flaw| match names {
        [] => flaw.is_worse_for(None, present),
        names => names.iter().any(|name| flaw.is_worse_for(Some(name), present)),
    };
    let Some(Flaw { what, remedy, .. }) = new.iter().find(is_worse) else { return Ok(()) };
    Err(ApiError::new(ErrorCode::Refused, what, format!("{remedy}; if that is intended, add --force")))
}

/// Words a refusal for a password: the log stores it like a certificate, and cannot tell the two apart.
fn password_error(error: ProposeError) -> ApiError {
    let (error, remedy) = match error {
        ProposeError::Refused(Refusal::CertificateKnown { name }) => (
            format!("the cluster keeps a password or certificate {name} already"),
            format!("`cygnet password replace {name}` replaces a password"),
        ),
        ProposeError::Refused(Refusal::CertificateUnknown { name }) => (
            format!("the cluster keeps no password {name}"),
            format!("`cygnet password add {name}` stores it"),
        ),
        other => return other.into(),
    };
    ApiError::new(ErrorCode::Refused, error, remedy)
}

fn is_password(kept: &PrivatePem) -> bool {
    Password::of_kept(kept).is_some()
}

fn part(text: &PemText) -> (&Path, &[u8]) {
    (Path::new(&text.file), text.text.as_bytes())
}

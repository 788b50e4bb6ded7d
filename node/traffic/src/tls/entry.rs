//! One certificate of a service: where it comes from, and its contexts for handshakes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cygnet_base::clock::unix_s;
use cygnet_config::model::{ACME_CERTIFICATE, Certificate, KeyType, TlsListen};
use cygnet_netlink::tls::ssl::TicketKeys;
use openssl::pkey::Id;
use openssl::ssl::Ssl;
use openssl::x509::store::X509Store;

use super::acme::load_issued;
use super::authorities::Authorities;
use super::client_hello::Fields;
use super::credentials::{Paths, Presented};
use super::error::{ContextError, TlsError};
use super::expiry::Stage;
use super::flaws::{Assessment, Cause, FlawKind, Review};
use super::issued::{Assignment, EXPIRY_MARGIN_S, IssuedCertificate};
use super::kept::{Kept, KeptCertificates};
use super::lazy::LazyContexts;
use super::local::LOCAL_CERTIFICATE_PREFIX;
use super::names::Files;
use super::ocsp::Staple;
use super::peer::{ClientPolicy, Verification};
use super::peer_chain::PeerChain;
use super::replacement::Accepted;
use super::rules::{Carrier, Rules};
use super::session::server_ssl;
use super::stamp::Stamp;
use super::trust::{Peers, Trust, expiry};
use super::{scope, trial};

/// One certificate, ready for handshakes.
pub(super) struct Entry {
    contexts: LazyContexts,
    /// The contexts for clients without ECDSA, if there is a second certificate.
    rsa: Option<LazyContexts>,
    pub(super) presented: Presented,
    pub(super) assessment: Assessment,
    pub(super) verification: Verification,
    pub(super) authorities: Option<Arc<Authorities>>,
    trust: Option<Trust>,
    /// The result of [`Authorities::store_for_open`].
    store_for_open: OnceLock<Option<X509Store>>,
    pub(super) file: PathBuf,
    pub(super) stamp: Stamp,
    /// The files of `stamp`.
    files: Box<[PathBuf]>,
    /// The state of the files that verify clients.
    pub(super) client_stamp: Stamp,
    pub(super) ocsp: Option<PathBuf>,
    pub(super) staple: Staple,
}

impl Entry {
    /// The library's session for a client with this hello.
    pub(super) fn ssl(&self, hello: Option<&Fields<'_>>, carrier: Carrier) -> Result<Ssl, TlsError> {
        let rsa = self.rsa.as_ref().zip(self.presented.rsa.as_ref());
        let rsa = rsa.filter(|_| !hello.is_some_and(Fields::supports_ecdsa));
        let (contexts, credentials) = rsa.unwrap_or((&self.contexts, &self.presented.preferred));
        let contexts =
            contexts.get(&self.file, credentials).map_err(|error| TlsError::Library(error.to_string()))?;
        let ssl = server_ssl(contexts.choose(hello, carrier))?;
        #[cfg(feature = "fast-tls")]
        let ssl = if rsa.is_some() { ssl } else { self.stapled(ssl)? };
        Ok(ssl)
    }

    /// AWS-LC has no callback for OCSP responses, so each session gets a copy.
    #[cfg(feature = "fast-tls")]
    fn stapled(&self, mut ssl: Ssl) -> Result<Ssl, TlsError> {
        if let Some(response) = self.staple.load().as_deref() {
            cygnet_netlink::tls::ssl::set_ocsp_response(&mut ssl, response)?;
        }
        Ok(ssl)
    }

    /// Why a client's chain from an earlier handshake is not accepted any more.
    pub(super) fn refusal(&self, chain: &PeerChain) -> Option<&'static str> {
        let authorities = self.authorities.as_ref()?;
        let store = || self.store_for_open.get_or_init(|| authorities.store_for_open()).as_deref();
        chain.refusal(self.verification.content, store)
    }

    /// Why clients of these `names` would refuse this certificate, although they accept the `former` one.
    pub(super) fn regression(&self, former: &Self, names: &[String], now: i64) -> Option<String> {
        // The authorities of client certificates may complete the chain, and their removal must not wait.
        if self.presented.preferred.certificate == former.presented.preferred.certificate
            && self.client_stamp != former.client_stamp
        {
            return None;
        }
        let gravity = |cause: Option<Cause>| cause.map(|cause| cause.kind() != FlawKind::Doubtful);
        let drops_chain = self.presented.preferred.drops_chain_of(&former.presented.preferred);
        let judge = |name: Option<&str>| {
            let cause = self.assessment.cause(name, now).or(drops_chain.then_some(Cause::IssuerMissing))?;
            let is_worse =
                gravity(Some(cause)) > gravity(former.assessment.cause(name, now + EXPIRY_MARGIN_S));
            is_worse.then(|| self.assessment.explain(cause, name.map(str::to_owned).as_slice()).0)
        };
        if names.is_empty() { judge(None) } else { names.iter().find_map(|name| judge(Some(name))) }
    }

    /// Whether the certificate is from files that have changed since. Blocks on them.
    pub(super) fn has_changed_files(&self) -> bool {
        self.stamp.kept.is_none()
            && Stamp::of(self.files.iter().map(PathBuf::as_path)).files != self.stamp.files
    }

    /// The authorities in use, if their files have changed since. Blocks on them.
    pub(super) fn changed_authorities(&self) -> Option<&Authorities> {
        let authorities = self.authorities.as_deref()?;
        let files = authorities.file.as_deref().into_iter().chain(authorities.lists_file());
        (Stamp::of(files).files != self.client_stamp.files).then_some(authorities)
    }

    /// Adds the findings that do not depend on the name.
    pub(super) fn review(&self, now: i64, review: &mut Review) {
        let file = self.file.display();
        if self.presented.has_unused_keys {
            review.note(
                format!("a private key of {file} is ignored"),
                "keep one key, or one for ECDSA and one for RSA, each with a valid certificate",
            );
        }
        if let Some(rsa) = self.assessment.rsa.as_ref().filter(|rsa| rsa.lifetime.stage(now) > Stage::Good) {
            review.note(format!("the RSA certificate in {file} {}", expiry(rsa.lifetime, now)), "renew it");
        }
        if let Some(trust) = &self.trust {
            trust.review(now, review);
        }
    }

    /// This certificate as one that a service with ACME may present until it has its own.
    pub(super) fn to_former(&self) -> IssuedCertificate {
        IssuedCertificate {
            names: self.assessment.names.clone(),
            key_type: if self.presented.preferred.key.id() == Id::RSA {
                KeyType::Rsa
            } else {
                KeyType::Ecdsa
            },
            obtained: self.assessment.lifetime.begins,
            not_after: self.assessment.lifetime.ends,
            is_staging: false,
            pem: self.presented.preferred.to_pem().ok(),
        }
    }
}

/// The files of one certificate.
#[derive(Clone)]
pub(super) struct Sources {
    pub(super) paths: Paths,
    /// The authorities of client certificates.
    authorities: Option<PathBuf>,
    /// The authorities and lists to use instead of reading their files.
    pub(super) accepted: Option<Accepted>,
    ocsp: Option<PathBuf>,
    is_staging: bool,
}

impl Sources {
    /// The default certificate. `issued` is the one that a service with ACME has for it.
    pub(super) fn of_default(
        listen: &TlsListen,
        kept: &KeptCertificates,
        issued: Option<&Assignment>,
    ) -> Self {
        match (&listen.certificate, issued) {
            (Certificate::File(file), _) => Self::new(listen, file.clone(), None),
            (named @ Certificate::Cluster(name), _) => {
                Self::new(listen, named.to_string().into(), Some(kept.find(name)))
            }
            (Certificate::Acme(_), Some(issued)) => Self::of_issued(listen, issued),
            (Certificate::Acme(_), None) => match listen.ordered_names().as_slice() {
                [] => Self::of_local(listen, kept),
                names => Self::new(listen, acme_label(names), Some(Kept::Issued(Vec::new()))),
            },
        }
    }

    pub(super) fn of_issued(listen: &TlsListen, issued: &Assignment) -> Self {
        let pems = issued.certificates().filter_map(|certificate| certificate.pem.clone()).collect();
        let sources = Self::new(listen, acme_label(&issued.names), Some(Kept::Issued(pems)));
        Self { is_staging: issued.preferred.is_staging, ..sources }
    }

    pub(super) fn of_local(listen: &TlsListen, kept: &KeptCertificates) -> Self {
        let name = format!("{LOCAL_CERTIFICATE_PREFIX}{}", listen.local_names.join(","));
        let pem = kept.local.certificate(&listen.local_names, unix_s());
        Self::new(listen, name.into(), Some(Kept::Issued(pem.into_iter().collect())))
    }

    fn new(listen: &TlsListen, certificate: PathBuf, kept: Option<Kept>) -> Self {
        let chain = listen.chain.iter().chain(&listen.client_authorities).cloned().collect();
        let paths = Paths {
            certificate,
            kept,
            key: listen.key.clone(),
            chain,
            chain_directory: listen.client_authorities_directory.clone(),
        };
        let (authorities, ocsp) = (listen.client_authorities.clone(), listen.ocsp.clone());
        Self { paths, authorities, accepted: None, ocsp, is_staging: false }
    }

    /// A name without files of its own uses those of the default: its chain may come from the same authority.
    pub(super) fn of_name(listen: &TlsListen, files: &Files) -> Self {
        let has_own =
            if listen.verifies_clients() { files.has_authorities() } else { files.authorities.exists() };
        let own = has_own.then(|| files.authorities.clone());
        let paths = Paths {
            certificate: files.certificate.clone(),
            kept: None,
            key: files.key.exists().then(|| files.key.clone()),
            chain: own.iter().chain(&listen.chain).cloned().collect(),
            chain_directory: listen.client_authorities_directory.clone(),
        };
        let authorities = own.or_else(|| listen.client_authorities.clone());
        Self { paths, authorities, accepted: None, ocsp: Some(files.ocsp.clone()), is_staging: false }
    }

    fn files(&self) -> impl Iterator<Item = &Path> {
        let paths = &self.paths;
        let certificate = Some(&paths.certificate).filter(|_| paths.kept.is_none());
        let files = [certificate, paths.key.as_ref(), self.authorities.as_ref()];
        files.into_iter().flatten().chain(&paths.chain).map(PathBuf::as_path)
    }

    pub(super) fn stamp(&self, directory: Option<[u8; 32]>) -> Stamp {
        Stamp { kept: self.paths.kept.clone(), directory, ..Stamp::of(self.files()) }
    }

    pub(super) fn client_stamp(&self, listen: &TlsListen, directory: Option<[u8; 32]>) -> Stamp {
        if let Some(accepted) = &self.accepted {
            return accepted.stamp.clone();
        }
        let files = self.authorities.iter().chain(&listen.client_revocations);
        Stamp { directory, ..Stamp::of(files.map(PathBuf::as_path)) }
    }

    /// The authorities of `entry`, if they are from the same files.
    pub(super) fn former_authorities(&self, entry: &Entry) -> Option<Accepted> {
        let authorities = entry.authorities.clone().filter(|former| former.file == self.authorities)?;
        Some(Accepted { authorities, stamp: entry.client_stamp.clone() })
    }

    /// Selects the authorities that the old process of an upgrade has passed on, if any.
    pub(super) fn inherit_authorities(&mut self, listen: &TlsListen, kept: &KeptCertificates) {
        let inherited = kept.inherited.load().find_authorities(self.authorities.as_deref(), listen);
        self.accepted = inherited.map(Accepted::retained);
    }

    pub(super) fn client_policy(&self, listen: &TlsListen) -> ClientPolicy {
        ClientPolicy::with_authorities(listen, self.authorities.as_deref())
    }

    pub(super) fn load(
        &self,
        listen: &TlsListen,
        tickets: &Arc<TicketKeys>,
        stamp: Stamp,
    ) -> Result<Entry, ContextError> {
        let presented = match &self.paths.kept {
            Some(Kept::Issued(pems)) => load_issued(&self.paths, pems)?,
            _ => Presented::load(&self.paths)?,
        };
        self.load_with(presented, listen, tickets, stamp)
    }

    /// The version that the old process of an upgrade has passed on, with the names that it has served. Its stamp matches
    /// no files, so each scan tries them.
    pub(super) fn load_inherited(
        &self,
        listen: &TlsListen,
        tickets: &Arc<TicketKeys>,
        kept: &KeptCertificates,
        directory: Option<[u8; 32]>,
    ) -> Option<(Entry, Vec<String>)> {
        let (presented, names) = kept.inherited.load().find(&self.paths.certificate)?;
        let entry = self.load_with(presented, listen, tickets, Stamp { directory, ..Stamp::of([]) }).ok()?;
        Some((entry, names))
    }

    /// Reads the files that verify clients, for certificates that are loaded already.
    pub(super) fn load_with(
        &self,
        presented: Presented,
        listen: &TlsListen,
        tickets: &Arc<TicketKeys>,
        stamp: Stamp,
    ) -> Result<Entry, ContextError> {
        let client_stamp = self.client_stamp(listen, stamp.directory);
        let directory = listen.client_authorities_directory.as_deref();
        let accepted = match (listen.verifies_clients(), self.authorities.as_deref(), directory) {
            (false, _, _) => None,
            (true, None, None) => return Err(ContextError::NoClientAuthorities),
            (true, file, directory) => Some(match &self.accepted {
                Some(accepted) => Arc::clone(&accepted.authorities),
                None => Arc::new(Authorities::load(file, directory, listen.client_revocations.as_deref())?),
            }),
        };
        let (file, staple) = (self.paths.certificate.clone(), Staple::default());
        let (authorities, directory) = (accepted.as_deref(), stamp.directory);
        let rules = Rules { listen, tickets, authorities, directory, staple: &staple };
        let contexts = LazyContexts::new(&rules, &file, &presented.preferred)?;
        // The OCSP response is about the preferred certificate.
        let unstapled = Rules { staple: &Staple::default(), ..rules };
        let rsa = presented.rsa.as_ref().map(|rsa| LazyContexts::new(&unstapled, &file, rsa)).transpose()?;
        let defect = trial::defect(&rules, &file, &presented.preferred)?;
        let mut assessment = Assessment::of(&presented.preferred, self.is_staging, defect)?;
        // ACME watches and replaces its own RSA certificates.
        if let Some(rsa) = &presented.rsa
            && !matches!(self.paths.kept, Some(Kept::Issued(_)))
        {
            assessment.rsa = Some(Box::new(Assessment::of(rsa, false, None)?));
        }
        let mut verification = Verification::default();
        if authorities.is_some() {
            let digest = scope::digest(&rules, &[])?;
            verification.policy = self.client_policy(listen);
            verification.content = u64::from_be_bytes(std::array::from_fn(|at| digest[at]));
        }
        let peers = if listen.client_required { Peers::AllClients } else { Peers::SomeClients };
        let trust = authorities.map(|all| Trust::of(all, peers)).transpose()?;
        let ocsp = self.ocsp.clone();
        Ok(Entry {
            contexts,
            rsa,
            presented,
            assessment,
            verification,
            authorities: accepted,
            trust,
            store_for_open: OnceLock::new(),
            file,
            stamp,
            files: self.files().map(Path::to_owned).collect(),
            client_stamp,
            ocsp,
            staple,
        })
    }
}

/// The name of a certificate from ACME, where the status shows the file of another one.
fn acme_label(names: &[String]) -> PathBuf {
    format!("{ACME_CERTIFICATE}:{}", names.join(",")).into()
}

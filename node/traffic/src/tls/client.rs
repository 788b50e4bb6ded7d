//! The settings and certificates for TLS to a server, kept up to date with its files.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use cygnet_base::clock::unix_s;
use cygnet_config::model::TlsConnect;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslVerifyMode, SslVersion};
use openssl::x509::X509PurposeId;
use openssl::x509::store::X509Store;
use parking_lot::Mutex;

use super::authorities::Authorities;
use super::client_hello::is_host_name;
use super::credentials::{Credentials, Paths, valid_now};
use super::error::{ContextError, TlsError};
use super::expiry::Lifetime;
use super::flaws::Review;
use super::needed::needed;
use super::peer_chain::PeerChain;
use super::replacement::Accepted;
use super::rules::{harden, install};
use super::server::Reload;
use super::stamp::{Reported, Stamp};
use super::trust::{Peers, Trust};
use super::verification::LazyVerification;
use crate::file_digests::FileDigests;

/// Authorities, own certificate and settings of connections to a server. Cheap to clone: all clones share one
/// state.
#[derive(Clone)]
pub struct ClientContext {
    inner: Arc<Inner>,
    /// The name that the server's certificate must have.
    name: Option<Arc<str>>,
}

struct Inner {
    /// The settings without the name.
    connect: TlsConnect,
    /// The context for new connections.
    loaded: ArcSwap<Loaded>,
    /// The problem that was reported last, while the files are bad. The lock is held while files are read.
    reported: Mutex<Option<Reported>>,
}

struct Loaded {
    context: SslContext,
    credentials: Option<Credentials>,
    /// The lifetime of our own certificate.
    lifetime: Option<Lifetime>,
    /// Why servers that verify our certificate refuse it.
    defect: Option<&'static str>,
    trust: Option<Trust>,
    /// The state of our own certificate's file.
    stamp: Stamp,
    /// The authorities that verify servers, unless the system's do.
    accepted: Option<Accepted>,
    /// Identifies those authorities and their lists.
    digest: u64,
    /// The result of [`Authorities::store_for_open`].
    store_for_open: OnceLock<Option<X509Store>>,
}

impl ClientContext {
    /// Reads and checks the files that `connect` names.
    ///
    /// # Errors
    /// The files or settings cannot be used; the error has a remedy.
    pub fn new(connect: &TlsConnect) -> Result<Self, ContextError> {
        let mut accepted = None;
        if let (Some(path), false) = (&connect.authorities, connect.insecure) {
            let stamp = Stamp::of(trust_files(connect));
            let authorities = Arc::new(Authorities::load(Some(path), None, connect.revocations.as_deref())?);
            accepted = Some(Accepted { authorities, stamp });
        }
        let loaded = Loaded::new(connect, accepted, Stamp::of(connect.certificate.as_deref()))?;
        let (name, loaded) = (connect.name.as_deref().map(Arc::from), ArcSwap::from_pointee(loaded));
        let connect = TlsConnect { name: None, ..connect.clone() };
        Ok(Self { inner: Arc::new(Inner { connect, loaded, reported: Mutex::default() }), name })
    }

    /// Checks the dates of our own certificate, for settings that are new.
    pub(crate) fn check_dates(&self) -> Result<(), ContextError> {
        match (&self.inner.connect.certificate, &self.inner.loaded.load().credentials) {
            (Some(path), Some(own)) => valid_now(path, &own.certificate),
            _ => Ok(()),
        }
    }

    /// The context for a connection on behalf of a client that has requested `host`.
    pub(crate) fn for_host(&self, host: Option<&str>) -> Cow<'_, Self> {
        match host {
            Some(host)
                if self.inner.connect.name_from_host
                    && is_host_name(host)
                    && host.parse::<IpAddr>().is_err() =>
            {
                Cow::Owned(self.with_name(Some(host)))
            }
            _ => Cow::Borrowed(self),
        }
    }

    /// The same state for a server with another name.
    pub(crate) fn with_name(&self, name: Option<&str>) -> Self {
        Self { inner: Arc::clone(&self.inner), name: name.map(Arc::from) }
    }

    /// Reads the files again if they have changed; new connections use them at once. Called every few seconds
    /// on a slow thread. Bad files leave the former ones in use, and are reported once.
    #[must_use]
    pub fn refresh(&self) -> Reload {
        let inner = &*self.inner;
        let mut reported = inner.reported.lock();
        let mut found = Reload::default();
        let former = inner.loaded.load_full();
        let trust_stamp = Stamp::of(trust_files(&inner.connect));
        let (accepted, problem) = former.accepted.as_ref().map(|it| it.successor(trust_stamp)).unzip();
        let mut problem = problem.flatten();
        let mut next = None;
        let stamp = Stamp::of(inner.connect.certificate.as_deref());
        if former.stamp != stamp {
            match former.successor(&inner.connect, accepted.clone(), stamp) {
                Ok(loaded) => next = Some(loaded),
                Err(error) => problem = Some(error),
            }
        }
        // A failed renewal must not delay a revocation.
        if next.is_none()
            && accepted
                .as_ref()
                .zip(former.accepted.as_ref())
                .is_some_and(|(new, old)| new.stamp != old.stamp)
        {
            match Loaded::with(former.credentials.clone(), &inner.connect, accepted, former.stamp.clone()) {
                Ok(loaded) => next = Some(loaded),
                Err(error) => problem = Some(error),
            }
        }
        if let Some(loaded) = next {
            inner.loaded.store(Arc::new(loaded));
            found.changed = 1;
        }
        found.unusable = problem.as_ref().map(ToString::to_string);
        let current =
            problem.as_ref().map(|problem| Reported::new(Stamp::of(files(&inner.connect)), problem));
        if *reported != current {
            *reported = current;
            found.problems.extend(problem);
        }
        found
    }

    /// Adds the digests of the CAs and revocation lists in use.
    pub(crate) fn add_digests(&self, digests: &mut FileDigests) {
        if let Some(accepted) = &self.inner.loaded.load().accepted {
            accepted.authorities.add_digests(digests);
        }
    }

    /// Identifies the CAs and revocation lists in use.
    pub(super) fn digest(&self) -> u64 {
        self.inner.loaded.load().digest
    }

    /// Why a server's chain from an earlier handshake is not accepted any more. The system's CAs are not applied again.
    pub(crate) fn refusal(&self, chain: &PeerChain) -> Option<&'static str> {
        let loaded = self.inner.loaded.load();
        let authorities = &loaded.accepted.as_ref()?.authorities;
        let store = || loaded.store_for_open.get_or_init(|| authorities.store_for_open()).as_deref();
        chain.refusal(loaded.digest, store)
    }

    /// Adds the findings about the files at `now`.
    pub(crate) fn review(&self, now: i64, review: &mut Review) {
        let loaded = self.inner.loaded.load();
        // Not every server checks the usage, so this is no flaw.
        if let Some((path, reason)) = self.inner.connect.certificate.as_ref().zip(loaded.defect) {
            let what = format!("servers that verify the certificate {} refuse it ({reason})", path.display());
            review.note(what, "it needs the usage clientAuth, which a private CA can issue");
        }
        if let Some(trust) = &loaded.trust {
            trust.review(now, review);
        }
    }

    /// The certificate that is sent to the server, by its file, with its lifetime.
    #[must_use]
    pub fn lifetime(&self) -> Option<(PathBuf, Lifetime)> {
        self.inner.connect.certificate.clone().zip(self.inner.loaded.load().lifetime)
    }

    /// The settings without the name.
    pub(crate) fn settings(&self) -> &TlsConnect {
        &self.inner.connect
    }

    /// The name that the server's certificate must have, if one is configured.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The library's session with a server that must have the configured name, or else `name`.
    ///
    /// # Errors
    /// There is no name, or the library is out of memory.
    pub fn ssl(&self, name: Option<&str>, alpn: Option<&[u8]>) -> Result<Ssl, TlsError> {
        let mut ssl = Ssl::new(&self.inner.loaded.load().context)?;
        ssl.set_connect_state();
        match self.name().or(name) {
            Some(name) => self.expect(&mut ssl, name)?,
            None if self.inner.connect.insecure => {}
            None => return Err(TlsError::NoName),
        }
        if let Some(protocol) = alpn {
            let length = u8::try_from(protocol.len()).map_err(|_| TlsError::NotReady)?;
            let mut list = vec![length];
            list.extend_from_slice(protocol);
            ssl.set_alpn_protos(&list)?;
        }
        Ok(ssl)
    }

    fn expect(&self, ssl: &mut Ssl, name: &str) -> Result<(), TlsError> {
        let address: Option<IpAddr> = name.parse().ok();
        if address.is_none() {
            ssl.set_hostname(name)?; // an address is not to be asked for (RFC 6066 section 3)
        }
        if self.inner.connect.insecure {
            return Ok(());
        }
        match address {
            Some(address) => ssl.param_mut().set_ip(address)?,
            None => ssl.param_mut().set_host(name)?,
        }
        Ok(())
    }
}

impl Loaded {
    fn new(connect: &TlsConnect, accepted: Option<Accepted>, stamp: Stamp) -> Result<Self, ContextError> {
        let paths = connect.certificate.clone().map(|certificate| Paths { certificate, ..Paths::default() });
        Self::with(paths.as_ref().map(Credentials::load).transpose()?, connect, accepted, stamp)
    }

    /// Builds the context for a certificate that is loaded already.
    fn with(
        credentials: Option<Credentials>,
        connect: &TlsConnect,
        accepted: Option<Accepted>,
        stamp: Stamp,
    ) -> Result<Self, ContextError> {
        let mut trust = None;
        let mut context = SslContextBuilder::new(SslMethod::tls_client())?;
        harden(&mut context);
        context.set_min_proto_version(Some(SslVersion::TLS1_2))?;
        if connect.insecure {
            context.set_verify(SslVerifyMode::NONE);
        } else {
            context.set_verify(SslVerifyMode::PEER);
            match &accepted {
                Some(Accepted { authorities, .. }) => {
                    context.set_cert_store(authorities.store()?);
                    trust = Some(Trust::of(authorities, Peers::Servers)?);
                }
                None => context.set_default_verify_paths()?,
            }
        }
        let mut lifetime = None;
        let mut defect = None;
        if let Some((path, own)) = connect.certificate.as_ref().zip(credentials.as_ref()) {
            install(&mut context, own).map_err(|stack| ContextError::refused(path, &stack))?;
            let chain = needed(&own.certificate, own.chain.iter().map(|member| &**member).collect())?;
            defect = LazyVerification::new(own, &chain, X509PurposeId::SSL_CLIENT).run()?;
            lifetime = Some(Lifetime::of(&own.certificate, chain)?);
        }
        let digest = accepted.as_ref().map_or(0, |accepted| accepted.authorities.short_digest());
        let (context, store_for_open) = (context.build(), OnceLock::new());
        Ok(Self { context, credentials, lifetime, defect, trust, stamp, accepted, digest, store_for_open })
    }

    /// Loads the certificate again, unless it is worse than this one.
    fn successor(
        &self,
        connect: &TlsConnect,
        accepted: Option<Accepted>,
        stamp: Stamp,
    ) -> Result<Self, ContextError> {
        let next = Self::new(connect, accepted, stamp)?;
        if let (Some(path), Some(former), Some(new)) =
            (&connect.certificate, &self.credentials, &next.credentials)
        {
            new.check_dates_after(former, path)?;
            let is_valid = |loaded: &Self| loaded.lifetime.is_some_and(|lifetime| lifetime.ends >= unix_s());
            let defect = next
                .defect
                .or(new.drops_chain_of(former).then_some("its issuer is missing"))
                .or((!is_valid(&next)).then_some("its issuer has expired"));
            if let Some(reason) = defect
                && self.defect.is_none()
                && is_valid(self)
            {
                return Err(ContextError::NotForClients { path: path.clone(), reason });
            }
        }
        Ok(next)
    }
}

/// The files that `connect` names.
fn files(connect: &TlsConnect) -> impl Iterator<Item = &Path> {
    trust_files(connect).chain(connect.certificate.as_deref())
}

fn trust_files(connect: &TlsConnect) -> impl Iterator<Item = &Path> {
    connect.authorities.iter().chain(&connect.revocations).map(PathBuf::as_path)
}

impl fmt::Debug for ClientContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientContext").field("connect", &self.inner.connect).finish_non_exhaustive()
    }
}

//! Builds the contexts of a certificate at its first handshake.
//!
//! A context takes 12 KiB, and about as long as a handshake. The checks of a change need none, and neither do a standby
//! or a site without clients. Settings and certificates that the library refuses are still found at once, with one
//! context for each set of settings.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cygnet_config::model::{Certificate, TlsListen};
use cygnet_netlink::tls::ssl::TicketKeys;
use openssl::ssl::SslContext;

use super::credentials::Credentials;
use super::error::ContextError;
use super::ocsp::Staple;
use super::parsed;
use super::rules::{Contexts, Rules};
use super::session::server_ssl;

/// The settings that remain without those of one certificate. The library has accepted them.
pub(super) struct SharedSettings {
    listen: TlsListen,
    /// Checks certificates, and serves no client.
    probe: SslContext,
}

impl SharedSettings {
    fn of(rules: &Rules<'_>) -> Result<Arc<Self>, ContextError> {
        let listen = TlsListen {
            certificate: Certificate::File(PathBuf::new()),
            local_names: Vec::new(),
            key: None,
            chain: None,
            names: None,
            ocsp: None,
            ..rules.listen.clone()
        };
        parsed::settings(&format!("{listen:?}"), || Ok(Arc::new(Self { listen, probe: rules.probe()? })))
    }

    /// Fails as a context with these credentials would, such as for a key that is too short.
    fn check(&self, path: &Path, credentials: &Credentials) -> Result<(), ContextError> {
        let mut ssl = server_ssl(&self.probe)?;
        ssl.set_certificate(&credentials.certificate)
            .and_then(|()| ssl.set_private_key(&credentials.key))
            .map_err(|stack| ContextError::refused(path, &stack))
    }
}

/// The contexts of one certificate.
pub(super) enum LazyContexts {
    /// With client authorities, whose files a worker must not wait for.
    Built(Contexts),
    Deferred {
        settings: Arc<SharedSettings>,
        tickets: Arc<TicketKeys>,
        staple: Staple,
        built: OnceLock<Contexts>,
    },
}

impl LazyContexts {
    /// `path` is the certificate's, for messages.
    pub(super) fn new(
        rules: &Rules<'_>,
        path: &Path,
        credentials: &Credentials,
    ) -> Result<Self, ContextError> {
        let Rules { listen: _, tickets, staple, authorities: None, directory: None } = *rules else {
            return rules.contexts(path, credentials).map(Self::Built);
        };
        let settings = SharedSettings::of(rules)?;
        settings.check(path, credentials)?;
        Ok(Self::Deferred {
            settings,
            tickets: Arc::clone(tickets),
            staple: Arc::clone(staple),
            built: OnceLock::new(),
        })
    }

    /// The arguments are those of [`Self::new`].
    pub(super) fn get(&self, path: &Path, credentials: &Credentials) -> Result<&Contexts, ContextError> {
        match self {
            Self::Built(contexts) => Ok(contexts),
            Self::Deferred { settings, tickets, staple, built } => {
                if let Some(contexts) = built.get() {
                    return Ok(contexts);
                }
                // Workers do not wait for each other: two may build contexts, and both use the first.
                let rules =
                    Rules { listen: &settings.listen, tickets, staple, authorities: None, directory: None };
                let contexts = rules.contexts(path, credentials)?;
                Ok(built.get_or_init(|| contexts))
            }
        }
    }
}

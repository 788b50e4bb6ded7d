//! Builds the library's contexts from credentials and the settings of a service.

use std::path::Path;
use std::sync::Arc;

use cygnet_config::model::{TlsListen, TlsVersion};
use cygnet_netlink::tls::ssl::{
    TicketKeys, request_client_certificates, set_ciphersuites, set_num_tickets, set_ticket_keys,
};
use openssl::error::ErrorStack;
use openssl::ssl::{
    AlpnError, SslContext, SslContextBuilder, SslContextRef, SslMethod, SslMode, SslOptions,
    SslSessionCacheMode, SslVerifyMode, SslVersion, select_next_proto,
};

use super::authorities::Authorities;
use super::client_hello::Fields;
use super::credentials::Credentials;
use super::defaults::{CIPHERS, SESSIONS_KEPT, SIGNATURES, SUITES, TICKETS};
use super::error::ContextError;
use super::ocsp::Staple;
use super::quic;
use super::scope::scope;

/// The settings that a certificate is used with.
pub(super) struct Rules<'a> {
    pub(super) listen: &'a TlsListen,
    pub(super) tickets: &'a Arc<TicketKeys>,
    /// The authorities of client certificates; with `None`, no certificate is requested.
    pub(super) authorities: Option<&'a Authorities>,
    /// The digest of their directory.
    pub(super) directory: Option<[u8; 32]>,
    pub(super) staple: &'a Staple,
}

/// The protocol below TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Carrier {
    Tcp,
    Quic,
}

/// The library's contexts for one certificate.
pub(super) struct Contexts {
    all: SslContext,
    #[cfg(feature = "fast-tls")]
    without_aes_256: SslContext,
    /// A context of its own keeps its callbacks away from the handshakes over TCP.
    quic: Option<SslContext>,
}

impl Contexts {
    /// The context for a client with this hello.
    pub(super) fn choose(&self, hello: Option<&Fields<'_>>, carrier: Carrier) -> &SslContextRef {
        self.quic.as_deref().filter(|_| carrier == Carrier::Quic).unwrap_or_else(|| self.for_tcp(hello))
    }

    #[cfg(not(feature = "fast-tls"))]
    fn for_tcp(&self, _hello: Option<&Fields<'_>>) -> &SslContextRef {
        &self.all
    }

    /// Between AES-256 and AES-128, AWS-LC follows the client's preference. AES-256 costs a quarter more per handshake, so
    /// it is not offered to clients that support AES-128.
    #[cfg(feature = "fast-tls")]
    fn for_tcp(&self, hello: Option<&Fields<'_>>) -> &SslContextRef {
        if hello.is_some_and(Fields::offers_aes_128) { &self.without_aes_256 } else { &self.all }
    }
}

/// The suites of a list that the library has. AWS-LC lacks CCM, and would use its defaults in place of an empty list.
pub(super) fn supported_suites(list: &str) -> Result<String, ContextError> {
    let is_supported = |suite: &&str| cfg!(not(feature = "fast-tls")) || !suite.contains("_CCM_");
    let suites: Vec<&str> = list.split(':').filter(is_supported).collect();
    if suites.is_empty() {
        let (value, library) = (list.to_owned(), openssl::version::version());
        let reason = "it has no suite with CCM; add one with GCM or ChaCha20".to_owned();
        return Err(ContextError::Setting { setting: "ciphersuites", value, library, reason });
    }
    Ok(suites.join(":"))
}

impl Rules<'_> {
    /// `path` is the certificate's, for messages.
    pub(super) fn contexts(&self, path: &Path, credentials: &Credentials) -> Result<Contexts, ContextError> {
        let own = self.listen.ciphersuites.as_deref().map(supported_suites).transpose()?;
        let suites = own.as_deref().unwrap_or(SUITES);
        let all = self.context(path, credentials, suites)?.build();
        Ok(Contexts {
            #[cfg(feature = "fast-tls")]
            without_aes_256: match own {
                Some(_) => all.clone(),
                None => self.context(path, credentials, super::defaults::SUITES_WITHOUT_AES_256)?.build(),
            },
            all,
            quic: self.listen.quic.then(|| self.quic_context(path, credentials, suites)).transpose()?,
        })
    }

    fn context(
        &self,
        path: &Path,
        credentials: &Credentials,
        suites: &str,
    ) -> Result<SslContextBuilder, ContextError> {
        let mut context = self.builder(suites)?;
        install(&mut context, credentials).map_err(|stack| ContextError::refused(path, &stack))?;
        self.clients(&mut context)?;
        self.sessions(&mut context, credentials)?;
        self.server_extensions(&mut context)?;
        Ok(context)
    }

    fn quic_context(
        &self,
        path: &Path,
        credentials: &Credentials,
        suites: &str,
    ) -> Result<SslContext, ContextError> {
        let listen =
            TlsListen { oldest: TlsVersion::Tls13, alpn: vec![quic::ALPN.to_owned()], ..self.listen.clone() };
        // The keys of packets have no CCM.
        let suites: Vec<&str> = suites.split(':').filter(|suite| !suite.contains("_CCM_")).collect();
        #[cfg_attr(feature = "fast-tls", expect(unused_mut, reason = "AWS-LC is set up for each session"))]
        let mut context = Rules { listen: &listen, ..*self }.context(path, credentials, &suites.join(":"))?;
        #[cfg(not(feature = "fast-tls"))]
        quic::prepare(&mut context)?;
        Ok(context.build())
    }

    /// A context without a certificate or client authorities, to find out what the library refuses.
    pub(super) fn probe(&self) -> Result<SslContext, ContextError> {
        let own = self.listen.ciphersuites.as_deref().map(supported_suites).transpose()?;
        Ok(self.builder(own.as_deref().unwrap_or(SUITES))?.build())
    }

    /// Applies all settings that the library may refuse.
    fn builder(&self, suites: &str) -> Result<SslContextBuilder, ContextError> {
        let mut context = SslContextBuilder::new(SslMethod::tls_server())?;
        harden(&mut context);
        self.protocols(&mut context)?;
        set_ciphersuites(&mut context, suites)
            .map_err(|stack| ContextError::setting("ciphersuites", suites, &stack))?;
        self.ciphers(&mut context)?;
        self.alpn(&mut context)?;
        Ok(context)
    }

    fn protocols(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        let (oldest, newest) = (self.listen.oldest, self.listen.newest);
        let refused = |version, stack| ContextError::setting("version", name(version), &stack);
        if let Some(newest) = newest.filter(|newest| *newest < oldest) {
            return Err(refused(newest, ErrorStack::get()));
        }
        context.set_min_proto_version(Some(version(oldest))).map_err(|stack| refused(oldest, stack))?;
        let most = newest.unwrap_or(TlsVersion::Tls13);
        context.set_max_proto_version(newest.map(version)).map_err(|stack| refused(most, stack))
    }

    fn ciphers(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        if self.listen.prefer_own_order {
            context.set_options(SslOptions::CIPHER_SERVER_PREFERENCE);
            // A client that prefers ChaCha20 has no hardware for AES.
            #[cfg(not(feature = "fast-tls"))]
            context.set_options(SslOptions::PRIORITIZE_CHACHA);
        } else {
            context.clear_options(SslOptions::CIPHER_SERVER_PREFERENCE);
        }
        if let Some(own) = self.listen.groups.as_deref() {
            context.set_groups_list(own).map_err(|stack| ContextError::setting("groups", own, &stack))?;
        } else {
            #[cfg(not(feature = "fast-tls"))]
            set_default_groups(context)?;
        }
        match self.listen.ciphers.as_deref() {
            Some(own) => {
                context.set_cipher_list(own).map_err(|stack| ContextError::setting("ciphers", own, &stack))
            }
            None => {
                set_signatures(context)
                    .map_err(|stack| ContextError::setting("signatures", SIGNATURES, &stack))?;
                context
                    .set_cipher_list(CIPHERS)
                    .map_err(|stack| ContextError::setting("ciphers", CIPHERS, &stack))
            }
        }
    }

    fn clients(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        let Some(authorities) = self.authorities else {
            context.set_verify(SslVerifyMode::NONE);
            return Ok(());
        };
        context.set_cert_store(authorities.store()?);
        context.set_client_ca_list(authorities.names()?);
        let required = SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT;
        request_client_certificates(
            context,
            if self.listen.client_required { required } else { SslVerifyMode::PEER },
        );
        Ok(())
    }

    fn sessions(
        &self,
        context: &mut SslContextBuilder,
        credentials: &Credentials,
    ) -> Result<(), ContextError> {
        // This defines where a session can be resumed, and is the same on every node.
        context.set_session_id_context(&scope(self, &credentials.certificate)?)?;
        context.set_session_cache_mode(SslSessionCacheMode::SERVER);
        context.set_session_cache_size(SESSIONS_KEPT);
        set_num_tickets(context, TICKETS)?;
        set_ticket_keys(context, self.tickets.clone())?;
        Ok(())
    }

    fn alpn(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        if self.listen.alpn.is_empty() {
            return Ok(());
        }
        let offered = protocol_list(&self.listen.alpn)?;
        // The callback, and the list in it, live as long as the context, but the result must live as long as
        // the client's list. So it is looked up there.
        context.set_alpn_select_callback(move |_, requested| {
            let chosen = select_next_proto(&offered, requested);
            let found = chosen.and_then(|chosen| entries(requested).find(|entry| *entry == chosen));
            found.ok_or_else(|| without_common(&offered, requested))
        });
        Ok(())
    }

    /// The server's extensions in the handshake: the acknowledged name, and the OCSP response.
    fn server_extensions(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        // RFC 6066 section 3: the name is acknowledged. The context was already chosen by it.
        context.set_servername_callback(|_, _| Ok(()));
        #[cfg(not(feature = "fast-tls"))]
        {
            let staple = self.staple.clone();
            context.set_status_callback(move |ssl| match staple.load().as_deref() {
                None => Ok(false),
                Some(response) => ssl.set_ocsp_status(response).map(|()| true),
            })?;
        }
        Ok(())
    }
}

/// The settings that servers and clients share.
pub(super) fn harden(context: &mut SslContextBuilder) {
    context.set_mode(SslMode::RELEASE_BUFFERS | SslMode::NO_AUTO_CHAIN);
    context.set_options(SslOptions::NO_SSLV2 | SslOptions::NO_SSLV3 | SslOptions::NO_RENEGOTIATION);
    #[cfg(not(feature = "fast-tls"))]
    context.set_options(SslOptions::NO_COMPRESSION);
}

/// Adds the certificate, its chain and its key.
pub(super) fn install(context: &mut SslContextBuilder, credentials: &Credentials) -> Result<(), ErrorStack> {
    context.set_certificate(&credentials.certificate)?;
    context.set_private_key(&credentials.key)?;
    for member in &credentials.chain {
        context.add_extra_chain_cert(member.clone())?;
    }
    context.check_private_key()
}

#[cfg(not(feature = "fast-tls"))]
pub(super) fn set_signatures(context: &mut SslContextBuilder) -> Result<(), ErrorStack> {
    let [newer, older] = super::defaults::MORE_SIGNATURES;
    let list = format!("{SIGNATURES}:{older}");
    context.set_sigalgs_list(&format!("{list}:{newer}")).or_else(|_| context.set_sigalgs_list(&list))
}

#[cfg(not(feature = "fast-tls"))]
fn set_default_groups(context: &mut SslContextBuilder) -> Result<(), ContextError> {
    let [newer, older] = super::defaults::GROUPS;
    let outcome = context.set_groups_list(newer).or_else(|_| context.set_groups_list(older));
    outcome.map_err(|stack| ContextError::setting("groups", older, &stack))
}

#[cfg(feature = "fast-tls")]
pub(super) fn set_signatures(context: &mut SslContextBuilder) -> Result<(), ErrorStack> {
    cygnet_netlink::tls::ssl::set_signatures(context, SIGNATURES)
}

/// Encodes protocol names as in RFC 7301 section 3.1.
pub(super) fn protocol_list(names: &[String]) -> Result<Vec<u8>, ContextError> {
    let mut list = Vec::new();
    for name in names {
        let length = u8::try_from(name.len()).ok().filter(|length| *length > 0);
        let Some(length) = length else {
            return Err(ContextError::setting("alpn", name, &ErrorStack::get()));
        };
        list.push(length);
        list.extend_from_slice(name.as_bytes());
    }
    Ok(list)
}

/// Handles a client that offers none of the protocols. It is refused (RFC 7301 section 3.2), because its
/// bytes could mean something else here. The exception is HTTP/1.0, which a server of HTTP/1.1 understands:
/// the handshake continues without ALPN.
fn without_common(offered: &[u8], requested: &[u8]) -> AlpnError {
    let is_old = |entry: &[u8]| matches!(entry, b"http/1.0" | b"http/0.9");
    let is_safe = entries(offered).any(|entry| entry == b"http/1.1") && entries(requested).any(is_old);
    if is_safe { AlpnError::NOACK } else { AlpnError::ALERT_FATAL }
}

/// The names in such a list.
fn entries(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = list;
    std::iter::from_fn(move || {
        let (length, tail) = rest.split_first()?;
        let (entry, tail) = tail.split_at_checked(usize::from(*length))?;
        rest = tail;
        Some(entry)
    })
}

pub(super) fn version(version: TlsVersion) -> SslVersion {
    match version {
        TlsVersion::Tls10 => SslVersion::TLS1,
        TlsVersion::Tls11 => SslVersion::TLS1_1,
        TlsVersion::Tls12 => SslVersion::TLS1_2,
        TlsVersion::Tls13 => SslVersion::TLS1_3,
    }
}

pub(super) fn name(version: TlsVersion) -> &'static str {
    match version {
        TlsVersion::Tls10 => "1.0",
        TlsVersion::Tls11 => "1.1",
        TlsVersion::Tls12 => "1.2",
        TlsVersion::Tls13 => "1.3",
    }
}

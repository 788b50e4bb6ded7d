//! Tries handshakes in memory, because the library accepts settings and keys that work with no client.

use std::collections::BTreeSet;
use std::path::Path;

use cygnet_config::model::{TlsListen, TlsVersion};
use cygnet_netlink::tls::ssl::{Channel, set_ciphersuites};
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslContextBuilder, SslContextRef, SslMethod};
use parking_lot::Mutex;

use super::credentials::Credentials;
use super::error::{ContextError, TlsError};
use super::flaws::Cause;
use super::rules::{Carrier, Rules, name, set_signatures, supported_suites, version};
use super::scratch::{Input, Scratch};
use super::server::ServerContext;
use super::session::{Handshake, Session, server_ssl};
use super::wire::Wire;

/// The flights of each side in the longest handshake, which has a HelloRetryRequest.
const FLIGHTS_MAX: usize = 3;
const PASSED_MAX: usize = 1024;

/// The settings and the kind of key. Thousands of sites have the same.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Combination {
    key_type: i32,
    key_bits: u32,
    curve: Option<i32>,
    versions: Vec<TlsVersion>,
    lists: [Option<String>; 3],
}

static PASSED: Mutex<BTreeSet<Combination>> = Mutex::new(BTreeSet::new());

/// Finds out whether TLS 1.2 or 1.3 is allowed, and yet impossible. `path` is the certificate's, for messages.
pub(super) fn defect(
    rules: &Rules<'_>,
    path: &Path,
    credentials: &Credentials,
) -> Result<Option<Cause>, ContextError> {
    let (listen, key) = (rules.listen, &credentials.key);
    let allowed = listen.oldest..=listen.newest.unwrap_or(TlsVersion::Tls13);
    let combination = Combination {
        key_type: key.id().as_raw(),
        key_bits: key.bits(),
        curve: key.ec_key().ok().and_then(|key| key.group().curve_name()).map(|name| name.as_raw()),
        versions: [TlsVersion::Tls12, TlsVersion::Tls13]
            .into_iter()
            .filter(|it| allowed.contains(it))
            .collect(),
        lists: [listen.ciphers.clone(), listen.ciphersuites.clone(), listen.groups.clone()],
    };
    let passed = || PASSED.lock();
    if passed().contains(&combination) {
        return Ok(None);
    }
    // The client of the trial has no certificate.
    let server = Rules { authorities: None, ..*rules }.contexts(path, credentials)?;
    let mut failed = Vec::new();
    for &only in &combination.versions {
        let succeeds = |groups| {
            Ok::<_, ContextError>(handshake(
                client(listen, only, groups)?,
                server.choose(None, Carrier::Tcp),
            )?)
        };
        // In TLS 1.2 the client's groups must also have the certificate's curve, which ours need not.
        if !succeeds(None)? && !succeeds(listen.groups.as_deref())? {
            failed.push(only);
        }
    }
    let defect = match failed[..] {
        [] => None,
        [only] if combination.versions.len() > 1 => Some(Cause::NoHandshakeIn(name(only))),
        _ => Some(Cause::NoHandshake),
    };
    // A failure may be due to this certificate alone, such as its key usage.
    if defect.is_none() && passed().len() < PASSED_MAX {
        passed().insert(combination);
    }
    Ok(defect)
}

/// Makes a handshake with the context in use, as a client without a certificate. One version that works is enough.
///
/// # Errors
/// The server's error in the first attempt.
pub(crate) fn try_handshake(
    context: &ServerContext,
    listen: &TlsListen,
    name: Option<&str>,
) -> Result<(), TlsError> {
    let allowed = listen.oldest..=listen.newest.unwrap_or(TlsVersion::Tls13);
    let mut first_error = None;
    for only in [TlsVersion::Tls13, TlsVersion::Tls12].into_iter().filter(|it| allowed.contains(it)) {
        for groups in [None, listen.groups.as_deref()] {
            // A client that cannot be made says nothing about the server.
            let Ok(mut client) = client(listen, only, groups) else { continue };
            if let Some(name) = name {
                client.set_hostname(name)?;
            }
            match accept(client, context) {
                Ok(()) => return Ok(()),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }
    first_error.map_or(Ok(()), Err)
}

/// Runs a handshake through the session that real clients get.
fn accept(client: Ssl, context: &ServerContext) -> Result<(), TlsError> {
    let mut client = Channel::new(client)?;
    let mut server = Session::accept(context)?;
    let mut scratch = Scratch::new();
    for _ in 0..FLIGHTS_MAX {
        let mut input = Input::default();
        input.append(&std::mem::take(&mut scratch.output));
        let mut flight = Vec::new();
        // A client that fails sends an alert, which fails the server.
        let _ = client.handshake(&mut Wire { input: &mut input, output: &mut flight, held: &mut Vec::new() });
        scratch.input.append(&flight);
        if server.handshake(&mut scratch)? == Handshake::Done {
            return Ok(());
        }
    }
    Err(TlsError::Handshake("it does not end".into()))
}

/// A client of one version that offers the service's own ciphers, and accepts any certificate.
fn client(listen: &TlsListen, only: TlsVersion, groups: Option<&str>) -> Result<Ssl, ContextError> {
    let mut context = SslContextBuilder::new(SslMethod::tls_client())?;
    context.set_min_proto_version(Some(version(only)))?;
    context.set_max_proto_version(Some(version(only)))?;
    set_signatures(&mut context)?;
    if let Some(ciphers) = &listen.ciphers {
        context.set_cipher_list(ciphers)?;
    }
    if let Some(suites) = &listen.ciphersuites {
        set_ciphersuites(&mut context, &supported_suites(suites)?)?;
    }
    if let Some(groups) = groups {
        context.set_groups_list(groups)?;
    }
    let mut ssl = Ssl::new(&context.build())?;
    ssl.set_connect_state();
    Ok(ssl)
}

/// Whether the server completes a handshake with this client.
fn handshake(client: Ssl, server: &SslContextRef) -> Result<bool, ErrorStack> {
    let mut sides = [Channel::new(client)?, Channel::new(server_ssl(server)?)?];
    let mut flight = Vec::new();
    for _ in 0..FLIGHTS_MAX {
        for side in &mut sides {
            let mut input = Input::default();
            input.append(&std::mem::take(&mut flight));
            match side.handshake(&mut Wire { input: &mut input, output: &mut flight, held: &mut Vec::new() })
            {
                Ok(()) if side.ssl().is_server() => return Ok(true),
                Err(failure) if failure.code != ErrorCode::WANT_READ => return Ok(false),
                _ => {}
            }
        }
    }
    Ok(false)
}

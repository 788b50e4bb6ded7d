//! `cygnet access`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cygnet_base::authority::new_key;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::access::{ACCESS_DAYS_MAX, AccessGranted, NewAccess};
use openssl::base64::encode_block;
use openssl::error::ErrorStack;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::rand::rand_bytes;
use openssl::x509::X509;
use serde::Serialize;

use super::exit::{CommandResult, Exit};
use super::output::write_private;
use super::{Session, password};

/// `cygnet access`.
#[derive(Debug, Args)]
pub(super) struct AccessArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create an identity file for using the API from another machine. Run it on a node with traffic
    #[command(after_help = "Example: cygnet access create anna --days 90 --file anna.pem\n\
                            There:   cygnet --node 10.0.0.1:7301 --identity anna.pem status")]
    Create {
        #[allow(rustdoc::broken_intra_doc_links, reason = "the help names a table of TOML")]
        /// The user's name, as in `operators` or `readers` in [remote] of the node files
        name: String,
        /// The validity of the file, in days
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=i64::from(ACCESS_DAYS_MAX)))]
        days: u32,
        /// The file to write; it must not exist [default: NAME.pem, or NAME.p12 for a browser]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Create a PKCS #12 file with a password, with which a browser can open the dashboard
        #[arg(long)]
        browser: bool,
    },
    /// Read a password from the terminal or standard input, and print a line for `users` of the page
    #[command(after_help = "Example: cygnet access hash anna")]
    Hash {
        /// The name with which the user logs in
        user: String,
    },
    /// Add, change or remove a user in a password file for `basic_auth`. The password comes from the terminal or standard input
    #[command(after_help = "Example: cygnet access password /etc/cygnet/staff.htpasswd anna\n\n\
                            The file is created if it is missing. `htpasswd` can read and edit it too.")]
    Password {
        /// The password file
        file: PathBuf,
        /// The name with which the user logs in
        user: String,
        /// Remove the user
        #[arg(long)]
        remove: bool,
    },
}

#[derive(Serialize)]
struct Created<'m> {
    name: &'m str,
    file: String,
    listen: Option<std::net::SocketAddr>,
    role: Option<&'m str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<&'m str>,
}

/// The file that browsers import, and its password: some refuse a file without one. The authority is left out, because
/// a browser that trusted it would believe the nodes about any site.
fn build_pkcs12(
    name: &str,
    given: &AccessGranted,
    key: &PKey<Private>,
) -> Result<(Vec<u8>, Option<String>), ErrorStack> {
    let mut random = [0; 12];
    rand_bytes(&mut random)?;
    let (password, certificate) = (encode_block(&random), X509::from_pem(given.certificate.as_bytes())?);
    let file =
        Pkcs12::builder().name(&format!("Cygnet: {name}")).pkey(key).cert(&certificate).build2(&password)?;
    Ok((file.to_der()?, Some(password)))
}

pub(super) fn run(args: &AccessArgs, session: &mut Session<'_>) -> CommandResult {
    let (name, days, file, browser) = match &args.verb {
        Verb::Create { name, days, file, browser } => (name, days, file, browser),
        Verb::Hash { user } => return password::print_hash(user, session),
        Verb::Password { file, user, remove: false } => return password::set(file, user, session),
        Verb::Password { file, user, remove: true } => return password::remove(file, user, session),
    };
    let ending = if *browser { "p12" } else { "pem" };
    let file = file.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.{ending}")));
    let internal = |error: ErrorStack| ApiError::new(ErrorCode::Error, error.to_string(), "");
    // The private key is created here, and no node ever sees it.
    let key = new_key().map_err(internal)?;
    let public_key = String::from_utf8_lossy(&key.public_key_to_pem().map_err(internal)?).into_owned();
    let new = NewAccess { name: name.clone(), public_key, days: *days, author: session.author.to_owned() };
    let given: AccessGranted = session.client.post("/v1/access", &new)?;
    let (bytes, password) = if *browser {
        build_pkcs12(name, &given, &key).map_err(internal)?
    } else {
        let key = key.private_key_to_pem_pkcs8().map_err(internal)?;
        ([given.certificate.as_bytes(), &key, given.authority.as_bytes()].concat(), None)
    };
    write_private(&file, &bytes)?;
    let password = password.as_deref();
    let (shown, role) = (file.display().to_string(), given.role.as_deref());
    if session.screen.write_if_json(&Created {
        name,
        file: shown.clone(),
        listen: given.listen,
        role,
        password,
    })? {
        return Ok(Exit::Ok);
    }
    session.screen.line(&format!("{shown} is valid for {days} days; anyone who has it can act as {name}"))?;
    if let Some(password) = password {
        session
            .screen
            .line(&format!("import it into the browser's own certificates; password: {password}"))?;
    }
    match (given.listen, role) {
        (Some(listen), Some(_)) if *browser => {
            session.screen.line(&format!("then open https://{listen}/"))?;
            if let Some(fingerprint) = &given.fingerprint {
                session
                    .screen
                    .line("the browser warns of the node's certificate; go on if its SHA-256 is")?;
                session.screen.line(fingerprint)?;
            }
        }
        (Some(listen), Some(role)) => {
            session.screen.line(&format!("as {role}: cygnet --node {listen} --identity {shown} status"))?;
        }
        (Some(_), None) => {
            session.screen.line(&format!(
                "{name} may do nothing yet: add it to `operators` or `readers` in [remote] of the node files"
            ))?;
        }
        (None, _) => {
            session.screen.line("this node has no remote access yet: add [remote] to the node files")?;
        }
    }
    Ok(Exit::Ok)
}

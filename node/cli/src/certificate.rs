//! `cygnet certificate`.

pub(super) mod password;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use cygnet_base::names::listed;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::acme::{AcmeCertificate, RenewCertificate, Renewing};
use cygnet_daemon::types::certificates::{
    CertificateContent, LocalCertificate, PemText, PutCertificate, RemoveCertificate, StoredCertificate,
    StoredCertificates,
};
use cygnet_ha::state::certificates::CERTIFICATE_BYTES_MAX;
use cygnet_traffic::tls::{Stage, pem};

use super::Session;
use super::exit::{CommandResult, Exit, Stop};
use super::output::{Cell, Colour, Table};

/// Maximum length of a file, bytes. It is larger than that of a certificate, because a file may have long
/// comments, which are dropped.
const FILE_BYTES_MAX: usize = 4 * CERTIFICATE_BYTES_MAX;

/// `cygnet certificate`.
#[derive(Debug, Args)]
pub(super) struct CertificateArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Store a certificate and its key on all nodes, encrypted; services use it as "cluster:NAME"
    #[command(after_help = "Example: cygnet certificate add shop --certificate shop.crt --key shop.key")]
    Add(PutArgs),
    /// Replace a certificate on all nodes. New connections use it at once; existing ones continue
    #[command(after_help = "Example: cygnet certificate replace shop --certificate shop.crt --key shop.key")]
    Replace {
        #[command(flatten)]
        args: PutArgs,
        /// Even if clients would refuse it, and accept the present one
        #[arg(long)]
        force: bool,
    },
    /// List the stored certificates and those from ACME, with their expiry, their services and the next renewal (the default)
    #[command(after_help = "Example: cygnet certificate list")]
    List,
    /// Renew an ACME certificate now, with a new key, or repeat a failed attempt without waiting
    #[command(after_help = "Example: cygnet certificate renew www.example.org")]
    Renew {
        /// The name of a site or service, or one of the certificate's names
        name: String,
    },
    /// Delete a certificate and its key on all nodes; refused while a service uses it
    #[command(after_help = "Example: cygnet certificate remove shop")]
    Remove {
        /// The name under which the cluster stores it
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct PutArgs {
    /// The name under which the cluster stores it
    name: String,
    /// The certificate (PEM), best with its whole chain
    #[arg(long, value_name = "FILE")]
    certificate: PathBuf,
    /// The private key (PEM), if it is not in the certificate's file
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// More certificates of the chain (PEM)
    #[arg(long, value_name = "FILE")]
    chain: Option<PathBuf>,
}

pub(super) fn run(args: &CertificateArgs, session: &mut Session<'_>) -> CommandResult {
    match args.verb.as_ref().unwrap_or(&Verb::List) {
        Verb::Add(args) => store(&request(args, session)?, session),
        Verb::Replace { args, force } => {
            store(&PutCertificate { replace: true, force: *force, ..request(args, session)? }, session)
        }
        Verb::List => list(session),
        Verb::Renew { name } => renew(name, session),
        Verb::Remove { name, yes } => remove(name, *yes, session),
    }
}

/// Reads a file, up to the maximum length.
fn read_pem(path: &Path) -> Result<PemText, ApiError> {
    let file = path.display().to_string();
    let fail = |what: &str, remedy: &str| {
        ApiError::new(ErrorCode::Error, format!("cannot read {file}: {what}"), remedy)
    };
    let mut bytes = Vec::new();
    let limit = FILE_BYTES_MAX as u64 + 1;
    File::open(path)
        .and_then(|file| file.take(limit).read_to_end(&mut bytes))
        .map_err(|error| fail(&error.to_string(), "check the path, and who may read it"))?;
    if bytes.len() > FILE_BYTES_MAX {
        let what = format!("it has more than {FILE_BYTES_MAX} bytes");
        return Err(fail(&what, "a certificate with its chain is shorter; is it a list of authorities?"));
    }
    let blocks = pem::blocks(&bytes);
    if !blocks.is_empty() {
        return Ok(PemText { file, text: blocks });
    }
    let text = cygnet_config::text_of(&bytes)
        .map_err(|_| fail("it is not text", "convert it to PEM: openssl x509 -inform der, openssl pkcs12"))?;
    Ok(PemText { file, text })
}

fn request(args: &PutArgs, session: &Session<'_>) -> Result<PutCertificate, ApiError> {
    Ok(PutCertificate {
        name: args.name.clone(),
        certificate: read_pem(&args.certificate)?,
        password: None,
        key: args.key.as_deref().map(read_pem).transpose()?,
        chain: args.chain.as_deref().map(read_pem).transpose()?,
        replace: false,
        force: false,
        author: session.author.to_owned(),
    })
}

/// Stores a certificate or a password, and says what uses it.
fn store(new: &PutCertificate, session: &mut Session<'_>) -> CommandResult {
    let kept: StoredCertificate = session.client.post("/v1/certificates", new)?;
    if session.screen.write_if_json(&kept)? {
        return Ok(Exit::Ok);
    }
    let name = &kept.name;
    let content = kept.content.as_ref().map(|content| {
        let names = summarize_names(&content.names);
        format!(" (for {names}; {})", format_expiry(content))
    });
    let content = content.unwrap_or_default();
    let what = if kept.password { "password" } else { "certificate" };
    let next = match kept.services.as_slice() {
        [] if kept.password => {
            format!("health checks, hooks and ACME use it as \"cluster:{name}\"")
        }
        users if kept.password => format!("it is in use by {}", users.join(", ")),
        [] => format!("a service uses it with certificate = \"cluster:{name}\" in [service.tls]"),
        _ if !kept.warnings.is_empty() => {
            "if the former one is better, each node goes on with that until it is restarted".to_owned()
        }
        services => format!("service {} has it for new connections", listed(services)),
    };
    session.screen.line(&format!("the nodes keep {what} {name}{content}"))?;
    for warning in &kept.warnings {
        session.screen.line(&format!("warning: {warning}"))?;
    }
    session.screen.line(&next)?;
    Ok(Exit::Ok)
}

/// Summarizes names as the first one and the number of the others.
fn summarize_names(names: &[String]) -> String {
    match names {
        [] => "no name".to_owned(),
        [one] => one.clone(),
        [first, rest @ ..] => format!("{first} and {} more", rest.len()),
    }
}

fn format_expiry(content: &CertificateContent) -> String {
    let left = u64::try_from(content.left_s).unwrap_or(0);
    if content.stage == Stage::Ended {
        "has ended".to_owned()
    } else {
        format!("ends in {}", age(left * 1000))
    }
}

fn list(session: &mut Session<'_>) -> CommandResult {
    let mut response: StoredCertificates = session.client.get("/v1/certificates")?;
    if session.screen.write_if_json(&response)? {
        return Ok(Exit::Ok);
    }
    let has_passwords = response.certificates.iter().any(|kept| kept.password);
    response.certificates.retain(|kept| !kept.password);
    let mut table = Table::new(&["NAME", "FOR", "STATE", "SERVICES", "BY"]);
    for kept in most_urgent(&response.certificates, |it| it.content.as_ref().map(|it| it.left_s), session) {
        let (names, state) = match &kept.content {
            None => ("-".to_owned(), Cell::coloured("cannot be opened here", Colour::Warning)),
            Some(content) => (summarize_names(&content.names), state_cell(content)),
        };
        let services = if kept.services.is_empty() {
            "-".to_owned()
        } else {
            summarize_services(&kept.services, session)
        };
        table.row(vec![
            Cell::from(&kept.name),
            Cell::from(names),
            state,
            Cell::from(services),
            Cell::from(&kept.author),
        ]);
    }
    if !response.certificates.is_empty() || (response.acme.is_empty() && response.local.is_empty()) {
        session.screen.table(&table)?;
        session.screen.print_rest(response.certificates.len())?;
    }
    if !response.acme.is_empty() {
        if !response.certificates.is_empty() {
            session.screen.line("")?;
        }
        list_acme(&response.acme, session)?;
    }
    if !response.local.is_empty() {
        if !response.certificates.is_empty() || !response.acme.is_empty() {
            session.screen.line("")?;
        }
        list_local(&response.local, session)?;
    }
    if response.certificates.is_empty() && response.acme.is_empty() && response.local.is_empty() {
        session
            .screen
            .line("certificates in files are not listed here; see their expiry: cygnet status -o wide")?;
    }
    if has_passwords {
        session.screen.line("the cluster also keeps passwords: cygnet password list")?;
    }
    Ok(Exit::Ok)
}

/// All certificates, or if there is no room for them, those with the least time left.
fn most_urgent<'c, T, K: Ord>(all: &'c [T], left: impl Fn(&T) -> K, session: &Session<'_>) -> Vec<&'c T> {
    let (mut shown, room): (Vec<&T>, _) = (all.iter().collect(), session.screen.room_for(all.len()));
    if room < all.len() {
        shown.sort_by_key(|certificate| left(certificate));
        shown.truncate(room);
    }
    shown
}

fn summarize_services(services: &[String], session: &Session<'_>) -> String {
    if session.screen.room_for(services.len()) < services.len() {
        summarize_names(services)
    } else {
        services.join(", ")
    }
}

fn list_local(certificates: &[LocalCertificate], session: &mut Session<'_>) -> Result<(), Stop> {
    let mut table = Table::new(&["LOCAL FOR", "STATE", "SERVICES"]);
    for certificate in most_urgent(certificates, |it| it.left_s, session) {
        let state = match certificate.left_s.map(u64::try_from) {
            None => Cell::coloured("not issued on this node", Colour::Warning),
            Some(Err(_)) => Cell::coloured("has ended", Colour::Bad),
            Some(Ok(left)) => Cell::from(format!("ends in {}", age(left * 1000))),
        };
        let (names, services) =
            (summarize_names(&certificate.names), summarize_services(&certificate.services, session));
        table.row(vec![Cell::from(names), state, Cell::from(services)]);
    }
    session.screen.table(&table)?;
    session.screen.print_rest(certificates.len())?;
    if let Some(LocalCertificate { authority_file, .. }) = certificates.first() {
        session
            .screen
            .line("No public authority issues these names, so the cluster issues and renews them itself.")?;
        session.screen.line(&format!("Clients must trust its authority: curl --cacert {authority_file}"))?;
        session.screen.line("For a browser, import a copy of that file as an authority.")?;
    }
    Ok(())
}

fn list_acme(certificates: &[AcmeCertificate], session: &mut Session<'_>) -> Result<(), Stop> {
    let mut table = Table::new(&["ACME FOR", "STATE", "NEXT ATTEMPT", "SERVICES", "AUTHORITY"]);
    let shown = most_urgent(certificates, |it| (it.failed_attempts == 0, it.left_s), session);
    for certificate in &shown {
        let state = match certificate.left_s.map(u64::try_from) {
            None => Cell::coloured("not issued yet", Colour::Warning),
            Some(Err(_)) => Cell::coloured("has ended", Colour::Bad),
            Some(Ok(left)) => Cell::from(format!("ends in {}", age(left * 1000))),
        };
        let next = match (next_attempt(certificate), certificate.failed_attempts) {
            (next, 0) if certificate.waits_for_quorum => {
                Cell::coloured(format!("{next} (no quorum)"), Colour::Warning)
            }
            (next, 0) => Cell::from(next),
            (next, failed) => Cell::coloured(format!("{next} ({failed} failed)"), Colour::Bad),
        };
        let authority = certificate.directory.as_deref().and_then(|url| url.split('/').nth(2)).unwrap_or("-");
        let services = Cell::from(summarize_services(&certificate.services, session));
        table.row(vec![
            Cell::from(summarize_names(&certificate.names)),
            state,
            next,
            services,
            Cell::from(authority),
        ]);
    }
    session.screen.table(&table)?;
    session.screen.print_rest(certificates.len())?;
    for certificate in shown {
        for error in certificate.error.iter().chain(&certificate.replication_error) {
            session.screen.line(&format!("{}: {error}", summarize_names(&certificate.names)))?;
        }
    }
    Ok(())
}

fn next_attempt(certificate: &AcmeCertificate) -> String {
    match u64::try_from(certificate.next_attempt_in_s) {
        Ok(wait @ 1..) => format!("in {}", age(wait * 1000)),
        _ => "now".to_owned(),
    }
}

fn renew(name: &str, session: &mut Session<'_>) -> CommandResult {
    let request = RenewCertificate { name: name.to_owned(), author: session.author.to_owned() };
    let renewing: Renewing = session.client.post("/v1/certificates/renew", &request)?;
    if session.screen.write_if_json(&renewing)? {
        return Ok(Exit::Ok);
    }
    for certificate in &renewing.acme {
        let (names, when) = (summarize_names(&certificate.names), next_attempt(certificate));
        let plan = match certificate.next_attempt_in_s {
            _ if certificate.lacks_authority => {
                "is kept until it expires: a staging authority replaces no trusted one".to_owned()
            }
            1.. => format!("is ordered {when}, as the authority has demanded"),
            _ => format!("is ordered {when}"),
        };
        session.screen.line(&format!("the certificate for {names} {plan}"))?;
    }
    session.screen.line("`cygnet certificate list` shows the result")?;
    Ok(Exit::Ok)
}

fn state_cell(content: &CertificateContent) -> Cell {
    match content.stage {
        Stage::Good => Cell::from(format_expiry(content)),
        Stage::Soon => Cell::coloured(format_expiry(content), Colour::Warning),
        Stage::Urgent | Stage::Ended => Cell::coloured(format_expiry(content), Colour::Bad),
    }
}

fn remove(name: &str, yes: bool, session: &mut Session<'_>) -> CommandResult {
    let question = format!("All nodes forget certificate {name} and its key. Remove it?");
    session.confirm(yes, &question)?;
    delete("certificate", name, session)
}

fn delete(noun: &str, name: &str, session: &mut Session<'_>) -> CommandResult {
    let which = RemoveCertificate { name: name.to_owned(), author: session.author.to_owned() };
    let done: RemoveCertificate = session.client.post("/v1/certificates/remove", &which)?;
    session.screen.json_or_line(&done, &format!("no node keeps {noun} {name} any more"))?;
    Ok(Exit::Ok)
}

//! `cygnet password`. The cluster stores a password like a certificate, and the two share their names.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cygnet_config::shortened;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::certificates::{PemText, PutCertificate, StoredCertificate, StoredCertificates};

use super::{delete, read_pem, store};
use crate::Session;
use crate::exit::{CommandResult, Exit};
use crate::output::{Cell, ColumnSpec, Table, moment, or_dash};

/// `cygnet password`.
#[derive(Debug, Args)]
#[command(after_help = "For the passwords of the page's users, see `cygnet access hash`.")]
pub(crate) struct PasswordArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Store a password on all nodes, encrypted; the configuration names it as "cluster:NAME"
    #[command(after_help = "Example: cygnet password add db-check --file db.password")]
    Add(FileArgs),
    /// Replace a password on all nodes
    #[command(after_help = "Example: cygnet password replace db-check --file db.password")]
    Replace(FileArgs),
    /// List the names of the stored passwords, and what uses them (the default)
    #[command(after_help = "Example: cygnet password list")]
    List,
    /// Delete a password on all nodes; refused while it is in use
    #[command(after_help = "Example: cygnet password remove db-check")]
    Remove {
        /// The name under which the cluster stores it
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct FileArgs {
    /// The name under which the cluster stores it
    name: String,
    /// A file with the password, in one line
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
}

pub(crate) fn run(args: &PasswordArgs, session: &mut Session<'_>) -> CommandResult {
    match args.verb.as_ref().unwrap_or(&Verb::List) {
        Verb::Add(args) => put(args, false, session),
        Verb::Replace(args) => put(args, true, session),
        Verb::List => list(session),
        Verb::Remove { name, yes } => remove(name, *yes, session),
    }
}

fn put(args: &FileArgs, replace: bool, session: &mut Session<'_>) -> CommandResult {
    let new = PutCertificate {
        name: args.name.clone(),
        certificate: PemText::default(),
        password: Some(read_pem(&args.file)?),
        key: None,
        chain: None,
        replace,
        force: false,
        author: session.author.to_owned(),
    };
    store(&new, session)
}

/// The stored passwords, and the number of entries that this node cannot decrypt, which may be passwords too.
fn stored(session: &Session<'_>) -> Result<(Vec<StoredCertificate>, usize), ApiError> {
    let StoredCertificates { mut certificates, .. } = session.client.get("/v1/certificates")?;
    let sealed = certificates.iter().filter(|kept| !kept.password && kept.content.is_none()).count();
    certificates.retain(|kept| kept.password);
    Ok((certificates, sealed))
}

fn list(session: &mut Session<'_>) -> CommandResult {
    let (passwords, sealed) = stored(session)?;
    if session.screen.write_if_json(&serde_json::json!({ "passwords": passwords, "unreadable": sealed }))? {
        return Ok(Exit::Ok);
    }
    let columns: [ColumnSpec<'_, StoredCertificate>; 4] = [
        ("NAME", &|kept| Cell::from(&kept.name)),
        ("USED BY", &|kept| {
            Cell::from(or_dash((!kept.services.is_empty()).then(|| kept.services.join(", "))))
        }),
        ("STORED", &|kept| Cell::from(moment(kept.unix_ms))),
        ("BY", &|kept| Cell::from(&kept.author)),
    ];
    session.screen.table(&Table::of(&passwords, &columns))?;
    if sealed > 0 {
        session.screen.line(&format!(
            "{sealed} passwords or certificates cannot be opened here: cygnet certificate list"
        ))?;
    }
    Ok(Exit::Ok)
}

fn remove(name: &str, yes: bool, session: &mut Session<'_>) -> CommandResult {
    // The route would also delete a certificate of this name.
    if !stored(session)?.0.iter().any(|kept| kept.name == name) {
        let error = format!("this node knows no password {}", shortened(name));
        return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet password list`").into());
    }
    session.confirm(yes, &format!("All nodes forget password {name}. Remove it?"))?;
    delete("password", name, session)
}

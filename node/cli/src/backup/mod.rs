//! `cygnet backup` and `cygnet restore`.

mod format;
pub(super) mod restore;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::backup::{BackupTaken, TakeBackup};
use cygnet_netlink::process::atomic_file::{Draft, Durability};
use serde::Serialize;

use crate::config::{file_error, read_text};
use crate::exit::{CommandResult, Exit};
use crate::{Session, compat};

/// `cygnet backup`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: cygnet backup /srv/backup/cygnet-$(date +%F) --passphrase-file /root/passphrase\n\n\
                        The file has all keys of the cluster, and only its owner can read it. The command exits with 4 if it \
                        has written the file, but a part is missing, such as the node file of a node that is down."
)]
pub(super) struct BackupArgs {
    /// The file to write; it must not exist
    file: PathBuf,
    /// Encrypt the backup with the passphrase in this file; `-` is standard input
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Written<'w> {
    file: String,
    cluster: &'w str,
    version: u64,
    encrypted: bool,
    warnings: &'w [String],
    not_included: &'w [PathBuf],
}

pub(super) fn run(args: &BackupArgs, session: &mut Session<'_>) -> CommandResult {
    if session.client.is_remote() {
        let error = "a backup has the cluster's keys, which no remote operator gets";
        return Err(ApiError::new(ErrorCode::Refused, error, "run the command on a node").into());
    }
    check_is_new(&args.file)?;
    let passphrase = args.passphrase_file.as_deref().map(read_passphrase).transpose()?;
    let request = TakeBackup { author: session.author.to_owned() };
    let BackupTaken { backup, warnings, not_included } =
        session.client.post("/v1/backup", &request).map_err(compat::explain_missing_route)?;
    let content = format::encode(&backup, passphrase.as_deref())
        .map_err(|error| ApiError::new(ErrorCode::Error, format!("cannot encode the backup: {error}"), ""))?;
    let unwritten = |error| file_error("write", &args.file, &error);
    let draft = Draft::write(&args.file, 0o600, Durability::Synced, |mut file| file.write_all(&content));
    let draft = draft.map_err(unwritten)?;
    check_is_new(&args.file)?;
    draft.commit().map_err(unwritten)?;

    let written = Written {
        file: args.file.display().to_string(),
        cluster: &backup.cluster,
        version: backup.version,
        encrypted: passphrase.is_some(),
        warnings: &warnings,
        not_included: &not_included,
    };
    if !session.screen.write_if_json(&written)? {
        let Written { file, cluster, version, encrypted, .. } = &written;
        session.screen.list("warning: ", &warnings)?;
        let outside: Vec<_> = not_included.iter().map(|path| path.display()).collect();
        session.screen.list("needed, and not part of a backup: ", &outside)?;
        let care = if *encrypted { "it is encrypted" } else { "it is not encrypted, so keep it secret" };
        session
            .screen
            .line(&format!("{file} has the cluster {cluster} at v{version}, with its keys; {care}"))?;
    }
    Ok(if warnings.is_empty() { Exit::Ok } else { Exit::Degraded })
}

/// An earlier backup may have the only copy of another cluster's CA, so none is replaced.
fn check_is_new(file: &Path) -> Result<(), ApiError> {
    if file == Path::new("-") {
        return Err(ApiError::new(
            ErrorCode::Usage,
            "a backup is not written to standard output",
            "name a file",
        ));
    }
    if file.symlink_metadata().is_ok() {
        let error = format!("{} exists, and a backup replaces no file", file.display());
        return Err(ApiError::new(
            ErrorCode::Refused,
            error,
            "choose another name, for example with the date",
        ));
    }
    Ok(())
}

fn read_passphrase(file: &Path) -> Result<String, ApiError> {
    let text = read_text(file)?;
    let passphrase = text.trim_end_matches(['\r', '\n']);
    if passphrase.is_empty() {
        let error = format!("{} has no passphrase", file.display());
        return Err(ApiError::new(
            ErrorCode::Usage,
            error,
            "write one into it, as `openssl rand -hex 24` makes",
        ));
    }
    Ok(passphrase.to_owned())
}

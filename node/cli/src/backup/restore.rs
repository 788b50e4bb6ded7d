//! `cygnet restore`: makes a machine without state the only node of the cluster in a backup.
//!
//! All checks come first. The files are written before the state, so a run that fails among them can be repeated.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use cygnet_base::authority::Authority;
use cygnet_config::model::NodeConfig;
use cygnet_config::{name_problem, parse_node};
use cygnet_daemon::base::api::is_listening;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::backup::PENDING_FILES;
use cygnet_daemon::types::backup::{Backup, Base64};
use cygnet_ha::consensus::backup::{check_empty, restore, restore_listed};
use cygnet_ha::consensus::credentials::create_directory;
use cygnet_ha::consensus::join::Newcomer;
use cygnet_ha::state::{SnapshotError, State};
use cygnet_netlink::process::account;
use cygnet_netlink::process::atomic_file::{self, Draft, Durability};
use serde::Serialize;

use super::format::{self, Unopened};
use super::read_passphrase;
use crate::Session;
use crate::cluster::{to_api_error, without_address};
use crate::config::{file_error, read};
use crate::exit::{CommandResult, Exit};
use crate::output::moment;
use crate::token::{TTL_DEFAULT, join_command};

/// How long a member of the backup may take to show that it still runs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The group of the packaged node.
const GROUP: &str = "cygnet";
/// The extension for the backup's content of a file that exists with another one.
const BESIDE: &str = "restored";

/// `cygnet restore`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet restore cygnet-2026-03-02 --passphrase-file /root/passphrase\n\n\
                        Run it before the node's first start. Each file returns to its former path, and none is replaced. \
                        The command exits with 3 if it has kept a file that differs from the backup's.")]
pub(crate) struct RestoreArgs {
    /// A file from `cygnet backup`
    file: PathBuf,
    /// The file with the passphrase of an encrypted backup; `-` is standard input
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The node file, which is used if it exists, and written otherwise [default: its former path]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The lifetime of the token for the second node
    #[arg(long, value_name = "DURATION", default_value = TTL_DEFAULT, value_parser = humantime::parse_duration)]
    ttl: Duration,
}

#[derive(Default, Serialize)]
struct Restored {
    cluster: String,
    node: String,
    version: u64,
    written: Vec<PathBuf>,
    /// The existing files that differ from the backup's.
    kept: Vec<PathBuf>,
    /// The command for the second node, unless the node is standalone, or has plain links.
    join: Option<String>,
    token: Option<String>,
}

/// The node that this machine becomes.
struct Node {
    own: Newcomer,
    state_dir: PathBuf,
    api: PathBuf,
    file: PathBuf,
    /// `None` for a standalone node.
    config: Option<NodeConfig>,
}

pub(crate) fn run(args: &RestoreArgs, session: &mut Session<'_>) -> CommandResult {
    let (backup, state, authority) = open(args)?;
    let node = if backup.node_files.is_empty() {
        standalone(args, &backup)?
    } else {
        member(args, &backup, &state)?
    };
    check_machine(&node)?;
    check_members_are_gone(&state)?;

    let mut restored = Restored {
        cluster: backup.cluster.clone(),
        node: node.own.name.clone(),
        version: backup.version,
        ..Restored::default()
    };
    write_files(&backup, &node, &mut restored)?;
    let (directory, own) = (&node.state_dir, &node.own);
    let token = match authority {
        Some(authority) => restore(directory, own, (state, authority), args.ttl, session.author).map(Some),
        None => restore_listed(directory, own, state).map(|()| None),
    };
    restored.token =
        token.map_err(to_api_error)?.filter(|_| node.config.is_some()).map(|token| token.to_string());
    restored.join = restored.token.as_ref().map(|token| join_command(&own.address, token));
    if !session.screen.write_if_json(&restored)? {
        print(args, &backup, &node, &restored, session)?;
    }
    Ok(if restored.kept.is_empty() { Exit::Ok } else { Exit::Differs })
}

/// Reads the backup, and checks all its parts.
fn open(args: &RestoreArgs) -> Result<(Backup, State, Option<Authority>), ApiError> {
    let passphrase = args.passphrase_file.as_deref().map(read_passphrase).transpose()?;
    let content = read_backup(&args.file).map_err(|error| file_error("read", &args.file, &error))?;
    let opened = format::decode(&content, passphrase.as_deref()).and_then(|backup| {
        let state = State::restore(&backup.state.0).map_err(|error| match error {
            SnapshotError::TooNew(_) => Unopened::TooNew,
            _ => Unopened::Damaged,
        })?;
        let authority =
            backup.authority.as_ref().map(|pem| Authority::from_pem(&pem.certificate.0, &pem.key.0));
        let authority = authority.transpose().map_err(|_| Unopened::Damaged)?;
        // These names become parts of paths.
        if backup.node_files.keys().any(|name| name_problem(name).is_some()) {
            return Err(Unopened::Damaged);
        }
        Ok((backup, state, authority))
    });
    opened.map_err(|why| {
        let (what, remedy) = match why {
            Unopened::NoBackup => ("is no backup of Cygnet", "name a file that `cygnet backup` has written"),
            Unopened::Damaged => ("is damaged or incomplete", "copy it again, or take an earlier backup"),
            Unopened::TooNew => ("was written by a newer release", "install that release"),
            Unopened::NeedsPassphrase => ("is encrypted", "add --passphrase-file FILE"),
            Unopened::WrongPassphrase => ("has another passphrase", "check the file of --passphrase-file"),
            Unopened::NotEncrypted => ("is not encrypted", "if you expect that, leave out --passphrase-file"),
            Unopened::OutOfMemory => ("cannot be decrypted", "that needs 64 MiB of free memory"),
        };
        ApiError::new(ErrorCode::Invalid, format!("{} {what}", args.file.display()), remedy)
    })
}

/// Reads only the start of another kind of file, which may be a disk.
fn read_backup(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut content) = (File::open(path)?, Vec::new());
    (&file).take(64).read_to_end(&mut content)?;
    if format::has_magic(&content) {
        file.read_to_end(&mut content)?;
    }
    Ok(content)
}

fn refused(error: String, remedy: &str) -> ApiError {
    ApiError::new(ErrorCode::Refused, error, remedy)
}

fn standalone(args: &RestoreArgs, backup: &Backup) -> Result<Node, ApiError> {
    let existing = backup.node_file.exists().then_some(&backup.node_file);
    if let Some(file) = args.config.as_ref().or(existing) {
        let error =
            format!("the backup is of a standalone node, which has no node file such as {}", file.display());
        return Err(refused(error, "restore it without one; `cygnet cluster grow` then makes a pair of it"));
    }
    let own = Newcomer {
        cluster: backup.cluster.clone(),
        name: backup.node.clone(),
        address: (Ipv4Addr::LOCALHOST, 0).into(),
        witness: false,
    };
    Ok(Node {
        own,
        state_dir: backup.state_dir.clone(),
        api: backup.api.clone(),
        file: backup.node_file.clone(),
        config: None,
    })
}

fn member(args: &RestoreArgs, backup: &Backup, state: &State) -> Result<Node, ApiError> {
    let file = args.config.as_ref().unwrap_or(&backup.node_file).clone();
    let text = match backup.node_files.get(&backup.node) {
        Some(Base64(text)) if file.symlink_metadata().is_err() => String::from_utf8_lossy(text).into_owned(),
        _ => read(&file)?.text,
    };
    let shown = file.display().to_string();
    let config = parse_node(&text, &shown).map_err(ApiError::invalid)?;
    let own = config.members.iter().find(|member| member.name == config.name && !member.witness);
    let misfit = match own {
        _ if config.cluster != backup.cluster => {
            format!("names the cluster {}, and the backup is of {}", config.cluster, backup.cluster)
        }
        _ if config.insecure != backup.authority.is_none() => {
            "and the backup differ in `insecure`".to_owned()
        }
        None => "is that of a witness".to_owned(),
        Some(own)
            if config.insecure && state.members().by_name(&own.name).map(|it| it.id) != Some(own.id) =>
        {
            format!("makes this node {} with the id {}, which is no member in the backup", own.name, own.id)
        }
        Some(own) => {
            let own = Newcomer {
                cluster: config.cluster.clone(),
                name: config.name.clone(),
                address: own.address,
                witness: false,
            };
            return Ok(Node {
                own,
                state_dir: config.state_dir.clone(),
                api: config.api.clone(),
                file,
                config: Some(config),
            });
        }
    };
    Err(refused(format!("{shown} {misfit}"), "correct it, or move it away to get the backup's"))
}

fn check_machine(node: &Node) -> Result<(), ApiError> {
    check_empty(&node.state_dir).map_err(to_api_error)?;
    if is_listening(&node.api) {
        return Err(refused(
            format!("a node runs on this machine, at {}", node.api.display()),
            "stop it first",
        ));
    }
    Ok(())
}

/// The restored node would tell a member that still runs that it was removed, and so end a working cluster.
fn check_members_are_gone(state: &State) -> Result<(), ApiError> {
    for member in state.members().iter() {
        let mut addresses = member.addresses().filter(|address| address.port() != 0);
        if let Some(address) =
            addresses.find(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok())
        {
            let remedy = "a restore is for the loss of all nodes: join this machine to the running one, or stop Cygnet there";
            return Err(refused(format!("{} still accepts connections at {address}", member.name), remedy));
        }
    }
    Ok(())
}

fn write_files(backup: &Backup, node: &Node, restored: &mut Restored) -> Result<(), ApiError> {
    let group = group_of_node(&node.state_dir);
    let node_files = backup.node_files.iter().filter_map(|(name, text)| {
        if *name == backup.node && node.file.symlink_metadata().is_err() {
            return Some((node.file.clone(), text));
        }
        (place_for(&node.file, &text.0) != Place::Same).then(|| (node.file.with_added_extension(name), text))
    });
    let files = backup.files.iter().map(|(path, content)| (path.clone(), content));
    for (path, Base64(content)) in files.chain(node_files) {
        let path = match place_for(&path, content) {
            Place::Free => path,
            Place::Same => continue,
            Place::Taken => {
                let beside = path.with_added_extension(BESIDE);
                restored.kept.push(path);
                if place_for(&beside, content) != Place::Free {
                    continue;
                }
                beside
            }
        };
        write_new(&path, content, group).map_err(|error| file_error("write", &path, &error))?;
        restored.written.push(path);
    }
    create_directory(&node.state_dir).map_err(|error| file_error("create", &node.state_dir, &error))?;
    for name in PENDING_FILES {
        let Some(Base64(content)) = backup.pending.get(name) else { continue };
        let path = node.state_dir.join(name);
        atomic_file::replace(&path, content, 0o600, Durability::Synced)
            .map_err(|error| file_error("write", &path, &error))?;
    }
    Ok(())
}

#[derive(PartialEq, Eq)]
enum Place {
    Free,
    Same,
    Taken,
}

fn place_for(path: &Path, content: &[u8]) -> Place {
    match path.symlink_metadata() {
        Err(_) => Place::Free,
        Ok(_) if path.is_file() && fs::read(path).is_ok_and(|found| found == content) => Place::Same,
        Ok(_) => Place::Taken,
    }
}

/// The group through which the node can read the files that root writes for it.
fn group_of_node(state_dir: &Path) -> Option<u32> {
    if account::own_user() != 0 {
        return None;
    }
    let nearest = state_dir.ancestors().find_map(|directory| fs::metadata(directory).ok());
    let of_owner = nearest.filter(|directory| directory.uid() != 0).map(|directory| directory.gid());
    of_owner.or_else(|| account::group(GROUP).ok()?)
}

/// Any of the files may have a key, so other users can read none.
fn write_new(path: &Path, content: &[u8], group: Option<u32>) -> io::Result<()> {
    let missing: Vec<&Path> = path
        .ancestors()
        .skip(1)
        .take_while(|above| !above.as_os_str().is_empty() && !above.exists())
        .collect();
    for directory in missing.into_iter().rev() {
        fs::create_dir(directory)?;
        // The node must get through, whatever the umask is.
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let fill = |mut file: &File| {
        if group.is_some() && fchown(file, None, group).is_ok() {
            file.set_permissions(Permissions::from_mode(0o640))?;
        }
        file.write_all(content)
    };
    Draft::write(path, 0o600, Durability::Synced, fill)?.commit()
}

fn print(
    args: &RestoreArgs,
    backup: &Backup,
    node: &Node,
    restored: &Restored,
    session: &mut Session<'_>,
) -> io::Result<()> {
    let screen = &mut session.screen;
    screen.list("wrote ", &restored.written.iter().map(|path| path.display()).collect::<Vec<_>>())?;
    for path in &restored.kept {
        let beside = path.with_added_extension(BESIDE);
        screen.line(&format!(
            "warning: {} was kept, and differs from the backup's {}",
            path.display(),
            beside.display()
        ))?;
    }
    if let Some(what) = node.config.as_ref().and_then(without_address) {
        screen.line(&format!(
            "warning: {what}; correct `address` in {} before the start",
            node.file.display()
        ))?;
    }
    let Restored { cluster, node, version, .. } = restored;
    let taken = moment(backup.unix_ms);
    screen.line(&format!("{node} has the cluster {cluster} at v{version}, as of {taken}; start it now"))?;
    if let Some(join) = &restored.join {
        screen
            .line(&format!("then, on the second node, within {}:", humantime::format_duration(args.ttl)))?;
        screen.line(&format!("  {join}"))?;
    }
    Ok(())
}

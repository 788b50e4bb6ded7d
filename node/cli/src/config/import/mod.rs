//! `cygnet config import`: converts the files of HAProxy, nginx, keepalived and ucarp.

mod report;
mod write;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_import::{Disposition, Host, Severity, Sources};
use cygnet_netlink::network::kernel::Kernel;

use crate::exit::{CommandResult, Exit};
use crate::{Session, host_name};
use report::Report;

/// The file that shows this machine to be a node of the pair.
const OWN_KEEPALIVED_FILE: &str = "/etc/keepalived/keepalived.conf";

/// `cygnet config import`.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// HAProxy's files or directories in their order, nginx.conf or the output of `nginx -T`, and for each node its
    /// keepalived.conf or a file with ucarp's options; `-` is standard input
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The directory to write to
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    /// Replace files that exist there
    #[arg(long)]
    force: bool,
    /// Write the services and sites of each source file to a file of their own, in conf.d
    #[arg(long)]
    split: bool,
    /// Report, but write nothing
    #[arg(long, conflicts_with = "force")]
    dry_run: bool,
    /// The name and own address of a node; repeat it in the order of the nodes' files
    #[arg(long = "member", value_name = "NAME=ADDRESS", value_parser = parse_member)]
    members: Vec<(String, IpAddr)>,
    /// The directory that stands for / in the paths of the files, if they are a copy of another machine's
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
    /// HAProxy's version, such as 2.8, for `.if` conditions and defaults [default: found with the files]
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    haproxy_version: Option<(u32, u32)>,
}

fn parse_member(text: &str) -> Result<(String, IpAddr), String> {
    let (name, address) = text.split_once('=').ok_or("write it as lb1=10.0.0.1")?;
    if let Some((what, remedy)) = cygnet_config::name_problem(name) {
        return Err(format!("{what}; {remedy}"));
    }
    Ok((name.to_owned(), address.parse().map_err(|_| "write an IP address without a port after `=`")?))
}

fn parse_version(text: &str) -> Result<(u32, u32), &'static str> {
    cygnet_import::version(text).ok_or("write it as 2.8; `haproxy -v` prints it")
}

pub(super) fn run(args: &ImportArgs, session: &mut Session<'_>) -> CommandResult {
    let (sources, warnings) = gather(args, session)?;
    let mut outcome = cygnet_import::import(&sources).map_err(api_error)?;
    outcome.steps.splice(0..0, warnings);
    let is_empty = outcome.is_empty();
    let is_written = !args.dry_run && !is_empty;
    if is_written {
        write::write_all(&outcome.files, &args.to, args.force)?;
        let left_over = write::left_over(&outcome.files, &args.to);
        outcome.steps.extend(
            left_over
                .iter()
                .map(|path| format!("Remove {}: this import has not written it.", path.display())),
        );
    }
    let report = Report::new(&sources, &outcome, is_written.then_some(&args.to));
    if is_empty {
        if !session.screen.is_json() {
            report.print_notes(&mut session.screen)?;
        }
        let what = "the files have no virtual address and no service that can be imported";
        let remedy = match outcome.notes.iter().find(|it| it.severity >= Severity::Broken) {
            Some(note) => format!("change what is lost in a copy of the file, beginning with {note}"),
            None => "name all files of the proxy, and keepalived.conf".to_owned(),
        };
        return Err(ApiError::new(ErrorCode::Error, what, remedy).into());
    }
    if !session.screen.write_if_json(&report)? {
        report.print(&mut session.screen)?;
    }
    Ok(if outcome.notes_with(Disposition::Lost).next().is_some() { Exit::Differs } else { Exit::Ok })
}

/// Reads the named files, or finds those of the machine. Returns them with warnings about the choice.
fn gather(args: &ImportArgs, session: &Session<'_>) -> Result<(Sources, Vec<String>), ApiError> {
    if !args.root.is_dir() {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("--root {} is no directory", args.root.display()),
            "",
        ));
    }
    let mut sources = Sources::new(&args.root);
    sources.members.clone_from(&args.members);
    sources.haproxy_version = args.haproxy_version;
    sources.splits_result = args.split;
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    sources.environment = variables.collect();
    for path in &args.files {
        sources.add_path(path, None).map_err(api_error)?;
    }
    let has_own_file =
        sources.keepalived.first().is_some_and(|file| file.path == Path::new(OWN_KEEPALIVED_FILE));
    if args.root == Path::new("/") && (args.files.is_empty() || has_own_file) {
        sources.host = session.client.block_on(this_host());
    }
    let warnings = if args.files.is_empty() {
        cygnet_import::discover(&mut sources).map_err(api_error)?
    } else {
        Vec::new()
    };
    Ok((sources, warnings))
}

async fn this_host() -> Option<Host> {
    let name = host_name()?.split('.').next()?.to_owned();
    let snapshot = Kernel::connect().ok()?.interfaces().await.ok()?;
    let lasting = snapshot.addresses.iter().filter(|address| !address.temporary);
    let addresses = lasting.filter_map(|it| Some((snapshot.link_at(it.interface)?.name.clone(), it.address)));
    Some(Host { name, addresses: addresses.collect() })
}

fn api_error(mut error: cygnet_import::Error) -> ApiError {
    let remedy = std::mem::take(&mut error.remedy);
    ApiError::new(ErrorCode::Error, error.to_string(), remedy)
}

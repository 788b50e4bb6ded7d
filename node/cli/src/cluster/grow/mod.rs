//! `cygnet cluster grow`: makes a running standalone node the first member of a pair.
//!
//! The node has a log and an authority already, so nothing is migrated:
//!
//! 1. The node file is written, and an upgrade hands over to a process that reads it.
//! 2. The configuration gets the virtual address, and then the files do.
//! 3. A token is created for the second node.
//!
//! Services keep their listeners throughout; only the default page is closed between 1 and 2. The same command
//! continues after an interruption.

mod plan;
mod sharing;

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use clap::Args;
use cygnet_config::DEFAULT_INTERVAL;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use super::network::Network;
use super::parse_socket_address;
use crate::config::{file_error, shared_files};
use crate::draft::Draft;
use crate::exit::{CommandResult, Exit, Stop};
use crate::token::{TTL_DEFAULT, join_command};
use crate::{Session, reload, upgrade};
use cygnet_daemon::base::api::Command;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::cluster::{NewToken, TokenCreated};
use cygnet_daemon::types::configuration::{Applied, ApplyConfig, Setup};
use cygnet_daemon::types::upgrade::Upgrade;
use plan::Plan;

/// An election takes a little more than three advertisement intervals.
const ELECTION_TIMEOUT: Duration = DEFAULT_INTERVAL.saturating_mul(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `cygnet cluster grow`.
#[derive(Debug, Args)]
pub(super) struct GrowArgs {
    /// The new virtual address: an unused one in a network of both machines
    #[arg(value_name = "VIRTUAL_ADDRESS")]
    vip: IpAddr,
    /// The interface for the virtual address [default: the one in its network]
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// This machine's address for the other node [default: port 7300 on that interface]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_socket_address)]
    address: Option<SocketAddr>,
    /// The VRRP router ID, which must be unique in the network [default: the last byte of the virtual address]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    id: Option<u8>,
    /// The lifetime of the token for the second node
    #[arg(long, value_name = "DURATION", default_value = TTL_DEFAULT, value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Only list the steps, and what would not work
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl GrowArgs {
    fn router_id(&self) -> u8 {
        let last_byte = match self.vip {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        self.id.unwrap_or(last_byte.max(1))
    }
}

#[derive(Serialize)]
struct Grown<'p> {
    #[serde(flatten)]
    plan: &'p Plan,
    /// The command for the second machine; `None` after a dry run.
    join: Option<&'p str>,
}

pub(super) fn run(args: &GrowArgs, session: &mut Session<'_>) -> CommandResult {
    if session.client.is_remote() {
        return Err(ApiError::new(
            ErrorCode::Usage,
            "this command writes the node's files",
            "run it on the node",
        )
        .into());
    }
    let author = session.author.to_owned();
    let new_token = NewToken { witness: false, learner: false, ttl_s: args.ttl.as_secs(), author };
    new_token.validate()?;
    let setup = reload::setup(session)?;
    let mut plan = Plan::new(args, &setup, session)?;
    // Only a rehearsal, so that Ctrl-C at the question leaves no draft behind.
    let unwritable = Drafts::write(&plan, &setup).err();
    plan.obstacles.extend(unwritable.map(|error| error.to_string()));
    if !session.screen.is_json() {
        print_plan(args, &setup, &plan, session)?;
    }
    if !plan.obstacles.is_empty() {
        let why = if session.screen.is_json() {
            plan.obstacles.join("; ")
        } else {
            "see the obstacles above".to_owned()
        };
        let error = format!("{} cannot grow yet: {why}", setup.node);
        return Err(ApiError::new(ErrorCode::Refused, error, "nothing was changed").into());
    }
    if args.dry_run {
        session.screen.json_or_line(&Grown { plan: &plan, join: None }, "nothing was changed (dry run)")?;
        return Ok(Exit::Ok);
    }
    session.confirm(args.yes, &format!("make {} the first node of a pair?", setup.node))?;
    // The remaining steps take seconds, so Ctrl-C and a lost SSH session let them finish.
    let _ignored =
        session.client.block_on(async { [SignalKind::interrupt(), SignalKind::hangup()].map(signal) });
    plan.check_source(&setup)?;
    plan.check_node_file(&setup)?;
    let Drafts { node_file, files } = Drafts::write(&plan, &setup)?;
    if let Some(node_file) = node_file {
        let pid = become_member(node_file, &setup, session)?;
        writeln!(session.screen.err, "note: the node continues in process {pid}")?;
    }
    let created = add_address(args, &plan, &setup, files, session)
        .and_then(|()| session.client.post("/v1/cluster/tokens", &new_token));
    let TokenCreated { token, .. } = created.map_err(|error| ApiError {
        error: error.to_string(),
        remedy: "the node is a member now, and its clients are served as before; run the command again"
            .to_owned(),
        ..error
    })?;
    if !wait_for_address(args.vip, session) {
        writeln!(
            session.screen.err,
            "warning: this node does not hold {} yet; see `cygnet status`",
            args.vip
        )?;
    }
    let join =
        format!("{} --cluster {} --vip {}", join_command(&plan.address, &token), setup.cluster, args.vip);
    if !session.screen.write_if_json(&Grown { plan: &plan, join: Some(&join) })? {
        print_next_steps(args, &setup, &join, session)?;
    }
    Ok(Exit::Ok)
}

/// The new files. They are written first, so that a missing permission or a full disk changes nothing.
struct Drafts {
    node_file: Option<Draft>,
    files: Vec<Draft>,
}

impl Drafts {
    fn write(plan: &Plan, setup: &Setup) -> Result<Self, ApiError> {
        Ok(Self {
            node_file: plan
                .node_file
                .as_ref()
                .map(|text| Draft::write(&setup.node_file, text))
                .transpose()?,
            files: plan
                .files
                .iter()
                .map(|(file, text)| Draft::write(file, text))
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Returns the id of the process that has taken over.
fn become_member(node_file: Draft, setup: &Setup, session: &Session<'_>) -> Result<u32, ApiError> {
    node_file.commit()?;
    let upgraded =
        upgrade::send(&Upgrade { author: session.author.to_owned(), ..Upgrade::default() }, session);
    // After any other error, a member may be running, and needs its file.
    if upgraded.as_ref().is_err_and(|error| error.code == ErrorCode::Refused) {
        std::fs::remove_file(&setup.node_file)
            .map_err(|error| file_error("remove", &setup.node_file, &error))?;
    }
    upgraded.map(|upgraded| upgraded.to.pid)
}

/// Adds the virtual address to the configuration, and then to the files.
fn add_address(
    args: &GrowArgs,
    plan: &Plan,
    setup: &Setup,
    files: Vec<Draft>,
    session: &Session<'_>,
) -> Result<(), ApiError> {
    let change = ApplyConfig {
        text: plan.configuration.text.clone(),
        file: plan.configuration.file.clone(),
        files: plan.configuration.files.clone(),
        author: session.author.to_owned(),
        comment: format!("cluster grow {}", args.vip),
        if_version: Some(plan.version),
        ..ApplyConfig::default()
    };
    session.client.post::<Applied>("/v1/config/apply", &change)?;
    // The hand-over and the apply can take seconds.
    plan.check_source(setup)?;
    files.into_iter().try_for_each(Draft::commit)?;
    // The node would notice that within seconds, but a script may edit the files before.
    let _ = shared_files::record(shared_files::in_step(&setup.source, &change.text), session);
    Ok(())
}

/// The node first listens for another router with this address. Returns whether it holds it.
fn wait_for_address(vip: IpAddr, session: &Session<'_>) -> bool {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    while Instant::now() < deadline {
        if Network::read(session).is_ok_and(|network| network.has(vip)) {
            return true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    false
}

fn print_plan(args: &GrowArgs, setup: &Setup, plan: &Plan, session: &mut Session<'_>) -> Result<(), Stop> {
    let (screen, vip) = (&mut session.screen, args.vip);
    screen.line(&format!("{} would become the first node of a pair:", setup.node))?;
    screen
        .line(&format!("  it holds {vip} on {}, and keeps serving on its own addresses", plan.interface))?;
    screen.line(&format!(
        "  the second node connects to {}; firewalls must pass that, and VRRP",
        plan.address
    ))?;
    let files =
        plan.node_file.iter().map(|_| &setup.node_file).chain(plan.files.iter().map(|(file, _)| file));
    screen.list("  it writes ", &files.map(|file| file.display()).collect::<Vec<_>>())?;
    for file in &plan.shared {
        screen.line(&format!(
            "  it shares {}; each change of it then needs `cygnet config apply`",
            file.display()
        ))?;
    }
    screen.list("warning: ", &plan.warnings)?;
    Ok(screen.list("obstacle: ", &plan.obstacles)?)
}

fn print_next_steps(
    args: &GrowArgs,
    setup: &Setup,
    join: &str,
    session: &mut Session<'_>,
) -> Result<(), Stop> {
    let ttl = humantime::format_duration(args.ttl);
    for line in [
        format!(
            "{} is the first node. On the second machine, install Cygnet, and run within {ttl}:",
            setup.node
        ),
        format!("  {join}"),
        "  systemctl enable --now cygnet".to_owned(),
        format!("Then point your names at {}.", args.vip),
        "Keep editing the files on this machine. `cygnet config apply` sends them to both nodes.".to_owned(),
    ] {
        session.screen.line(&line)?;
    }
    Ok(())
}

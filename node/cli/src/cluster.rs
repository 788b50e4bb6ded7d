//! `cygnet cluster`.

mod grow;
mod network;
mod second_node;

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use cygnet_config::model::NodeConfig;
use cygnet_config::parse_node;
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::consensus::join::{JoinError, Newcomer, init, join};
use cygnet_ha::consensus::token::JoinToken;
use serde::Serialize;

use super::Session;
use super::config::{AS_ROOT, read};
use super::draft::Draft;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, ColumnSpec, Table, or_dash};
use super::token::{TTL_DEFAULT, join_command};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::joining;
use cygnet_daemon::types::cluster::{
    MemberAction, MemberChange, MemberChanged, MemberView, Members, RecoveryOutlook,
};
use cygnet_daemon::types::configuration::ConfigText;
use second_node::SecondNode;

/// `cygnet cluster`.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create a cluster on this node, before its first start; prints the command with which the second node joins
    #[command(after_help = "Example: cygnet cluster init")]
    Init {
        #[command(flatten)]
        file: NodeFile,
        /// The lifetime of the token for the second node
        #[arg(long, value_name = "DURATION", default_value = TTL_DEFAULT, value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
    /// Make the running node of one machine the first of a pair, without an outage; prints the command for the second
    #[command(after_help = "Example: cygnet cluster grow 192.0.2.100")]
    Grow(grow::GrowArgs),
    /// Join a cluster, before this node's first start
    #[command(after_help = "Example: cygnet cluster join 10.0.0.1:7300 --token cyg1-...")]
    Join {
        /// A member with traffic, by the address that its node file names
        #[arg(value_parser = parse_socket_address)]
        address: SocketAddr,
        /// From `cygnet cluster init`, `cygnet cluster grow` or `cygnet token create`
        #[arg(long)]
        token: String,
        #[command(flatten)]
        file: NodeFile,
        #[command(flatten)]
        second: SecondNode,
    },
    /// List the members, and how far each one's cluster database lags behind (the default)
    #[command(alias = "list", after_help = "Example: cygnet cluster members")]
    Members,
    /// Remove a node permanently; to return it must join again
    #[command(after_help = "Example: cygnet cluster remove lb2")]
    Remove {
        /// The node
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Even if the remaining nodes have no quorum, or cannot serve its clients
        #[arg(long)]
        force: bool,
    },
    /// Make a learner a voter now, if it has caught up
    #[command(after_help = "Example: cygnet cluster promote lb3")]
    Promote {
        /// The node
        name: String,
    },
    /// Make another node the leader; the virtual addresses stay where they are
    #[command(after_help = "Example: cygnet cluster transfer lb2")]
    Transfer {
        /// The node
        name: String,
    },
    /// Replace the key for TLS session resumption on all nodes. Run it twice to invalidate all old sessions
    #[command(after_help = "Example: cygnet cluster rotate-tickets")]
    RotateTickets,
    /// Make this node the only voter, when the others are gone and no quorum will return
    #[command(after_help = "Example: cygnet cluster recover")]
    Recover {
        /// The name of the cluster, instead of typing it
        #[arg(long, value_name = "NAME")]
        yes_cluster: Option<String>,
    },
}

#[derive(Debug, Args)]
struct NodeFile {
    /// The node's file
    #[arg(long, value_name = "FILE", default_value = "/etc/cygnet/node.toml")]
    config: PathBuf,
}

pub(super) fn run(args: &ClusterArgs, session: &mut Session<'_>) -> CommandResult {
    match args.verb.as_ref().unwrap_or(&Verb::Members) {
        Verb::Init { file, ttl } => create(&file.config, *ttl, session),
        Verb::Grow(args) => grow::run(args, session),
        Verb::Join { address, token, file, second } => {
            join_cluster(*address, token, &file.config, second, session)
        }
        Verb::Members => list_members(session),
        Verb::Remove { name, yes, force } => remove(name, *yes, *force, session),
        Verb::Promote { name } => change(MemberAction::Promote, name, false, session),
        Verb::Transfer { name } => change(MemberAction::Transfer, name, false, session),
        Verb::RotateTickets => change(MemberAction::Rotate, "", false, session),
        Verb::Recover { yes_cluster } => recover(yes_cluster.as_deref(), session),
    }
}

/// Parses an address with its port. The error says what is missing.
fn parse_socket_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| match text.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
        Ok(address) => format!("the port is missing: {}", SocketAddr::new(address, network::CLUSTER_PORT)),
        Err(_) => "write address and port, such as 10.0.0.1:7300".to_owned(),
    })
}

/// Parses the node file, and derives the data with which this node joins.
fn newcomer(text: &ConfigText) -> Result<(NodeConfig, Newcomer), ApiError> {
    let config = parse_node(&text.text, &text.file).map_err(ApiError::invalid)?;
    let own = config.members.iter().find(|member| member.name == config.name).filter(|_| !config.insecure);
    let Some(own) = own else {
        let error =
            format!("{} lists the members, with `insecure`: such a cluster cannot be joined", text.file);
        let remedy = "write this node's own `address` in [cluster] instead";
        return Err(ApiError::new(ErrorCode::Refused, error, remedy));
    };
    let new = Newcomer {
        cluster: config.cluster.clone(),
        name: config.name.clone(),
        address: own.address,
        witness: own.witness,
    };
    Ok((config, new))
}

/// Returns a warning if this machine has none of the cluster addresses in its node file.
pub(super) fn without_address(config: &NodeConfig) -> Option<String> {
    let own = config.members.iter().find(|member| member.name == config.name)?;
    let is_absent = |at: &SocketAddr| {
        // Any port will do: only the address matters.
        let bound = UdpSocket::bind(SocketAddr::new(at.ip(), 0));
        bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    let mut all = std::iter::once(&own.address).chain(&own.more);
    all.all(is_absent).then(|| format!("this machine does not have the address {}", own.address.ip()))
}

pub(super) fn to_api_error(error: JoinError) -> ApiError {
    let code = match &error {
        JoinError::Refused(_) | JoinError::Member { .. } | JoinError::Log(_) | JoinError::Authority(_) => {
            ErrorCode::Refused
        }
        JoinError::Unreachable { .. } => ErrorCode::Unreachable,
        JoinError::Files(_) | JoinError::Internal(_) => ErrorCode::Error,
    };
    let text = error.to_string();
    let denied = format!("{AS_ROOT}, or set `state_dir` in the node file to a directory of this user");
    let otherwise = if error.is_denied() { &denied } else { "" };
    let (what, remedy) = text.split_once("; ").unwrap_or((&text, otherwise));
    ApiError::new(code, what, remedy)
}

#[derive(Serialize)]
struct Created {
    cluster: String,
    node: String,
    join: String,
    token: String,
}

fn create(file: &Path, ttl: Duration, session: &mut Session<'_>) -> CommandResult {
    let (config, new) = newcomer(&read(file)?)?;
    if new.witness {
        let error = "a witness cannot be the first node of a cluster";
        return Err(ApiError::new(ErrorCode::Refused, error, "begin with a node that carries traffic").into());
    }
    let token = init(&config.state_dir, &new, ttl, session.author).map_err(to_api_error)?.to_string();
    let created =
        Created { join: join_command(&new.address, &token), cluster: new.cluster, node: new.name, token };
    if session.screen.is_json() {
        session.screen.json(&created)?;
    } else {
        session
            .screen
            .line(&format!("the cluster {} begins with {}; start it now", created.cluster, created.node))?;
        let ttl = humantime::format_duration(ttl);
        session.screen.line(&format!("then, on the second node, within {ttl}:"))?;
        session.screen.line(&format!("  {}", created.join))?;
        if let Some(what) = without_address(&config) {
            session.screen.line(&format!("note: {what}; is `address` in {} right?", file.display()))?;
        }
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct Joined {
    cluster: String,
    node: String,
    id: u64,
    warnings: Vec<String>,
}

fn join_cluster(
    address: SocketAddr,
    token: &str,
    file: &Path,
    second: &SecondNode,
    session: &mut Session<'_>,
) -> CommandResult {
    let token = JoinToken::parse(token)
        .map_err(|error| ApiError::new(ErrorCode::Usage, error.to_string(), "cygnet token create"))?;
    let generated = if file.exists() { None } else { second.text(address, session)? };
    let draft = generated.as_ref().map(|text| Draft::write(file, text)).transpose()?;
    let text = generated
        .map_or_else(|| read_for_join(file), |text| Ok(ConfigText::new(text, file.display().to_string())))?;
    let (config, new) = newcomer(&text)?;
    if let Some(what) = without_address(&config) {
        let remedy = format!("correct `address` in [cluster] of {}: it is this node's own", file.display());
        return Err(ApiError::new(ErrorCode::Refused, what, remedy).into());
    }
    let work = join(&config.state_dir, &new, address, &token);
    let (identity, configuration) =
        session.client.block_on(work).map_err(to_api_error).map_err(|mut error| {
            if draft.is_some() && error.code == ErrorCode::Refused {
                error.remedy += &format!(
                    " (no node file was written; --name gives this node another name than {})",
                    new.name
                );
            }
            error
        })?;
    if let Some(draft) = draft {
        draft.commit()?;
        if !session.screen.is_json() {
            session.screen.line(&format!("wrote {}", file.display()))?;
        }
    }
    let warnings =
        configuration.map_or_else(Vec::new, |text| session.client.block_on(joining::warnings(config, text)));
    let joined = Joined { cluster: identity.cluster, node: identity.name, id: identity.id, warnings };
    if session.screen.is_json() {
        session.screen.json(&joined)?;
    } else {
        let Joined { cluster, node, id, warnings } = &joined;
        session.screen.list("warning: ", warnings)?;
        let next = if warnings.is_empty() { "start it now" } else { "see to the warnings, then start it" };
        session.screen.line(&format!("{node} is node {id} of the cluster {cluster}; {next}"))?;
    }
    Ok(Exit::Ok)
}

/// Reads the node file. A machine that replaces a lost one may have none.
fn read_for_join(file: &Path) -> Result<ConfigText, ApiError> {
    read(file).map_err(|mut error| {
        if matches!(file.try_exists(), Ok(false)) {
            error.remedy =
                "write that file, or let this command write it: add --cluster with the name of the cluster \
                 (see the node file of a member), and --vip with a virtual address"
                    .to_owned();
        }
        error
    })
}

fn list_members(session: &mut Session<'_>) -> CommandResult {
    let response: Members = session.client.get("/v1/cluster/members")?;
    if session.screen.write_if_json(&response)? {
        return Ok(Exit::Ok);
    }
    let columns: [ColumnSpec<'_, MemberView>; 6] = [
        ("NODE", &|member| Cell::from(&member.name)),
        ("STANDING", &|member| Cell::from(format_membership(member))),
        ("CONNECTED", &|member| match (member.here, member.connected) {
            (true, _) => Cell::from("here"),
            (_, true) => Cell::from("yes"),
            (_, false) => Cell::coloured("no", Colour::Bad),
        }),
        (">BEHIND", &|member| Cell::from(or_dash(member.behind))),
        (">ID", &|member| Cell::from(member.id)),
        ("ADDRESS", &|member| Cell::from(format_addresses(member))),
    ];
    session.screen.table(&Table::of(&response.members, &columns))?;
    Ok(Exit::Ok)
}

/// All addresses, and the one in use if the first does not work.
fn format_addresses(member: &MemberView) -> String {
    let more: String = member.more.iter().map(|address| format!(", {address}")).collect();
    let in_use = member.via.filter(|via| *via != member.address);
    let in_use = in_use.map_or_else(String::new, |via| format!(" (reached at {via})"));
    format!("{}{more}{in_use}", member.address)
}

fn format_membership(member: &MemberView) -> String {
    let vote = match (member.leader, member.voter) {
        (true, _) => "leader",
        (_, true) => "voter",
        (_, false) => "learner",
    };
    if member.witness { format!("{vote}, witness") } else { vote.to_owned() }
}

fn remove(name: &str, yes: bool, force: bool, session: &mut Session<'_>) -> CommandResult {
    let known: Members = session.client.get("/v1/cluster/members")?;
    let left = known.members.iter().filter(|member| member.voter && member.name != name).count();
    let is_here = known.members.iter().any(|member| member.here && member.name == name);
    let which = if is_here { ", this node," } else { "" };
    let question = format!(
        "{name}{which} leaves for good; each change then needs {} of {left} votes. Remove it?",
        left / 2 + 1
    );
    session.confirm(yes, &question)?;
    change(MemberAction::Remove, name, force, session)
}

fn change(action: MemberAction, name: &str, force: bool, session: &mut Session<'_>) -> CommandResult {
    let change = MemberChange { action, name: name.to_owned(), force, author: session.author.to_owned() };
    let changed: MemberChanged = session.client.post("/v1/cluster/members", &change)?;
    session.screen.json_or_line(&changed, &changed.done)?;
    Ok(Exit::Ok)
}

fn recover(given: Option<&str>, session: &mut Session<'_>) -> CommandResult {
    let outlook: RecoveryOutlook = session.client.get("/v1/cluster/recovery")?;
    if outlook.quorum {
        return Err(ApiError::from(ProposeError::NothingToRecover).into());
    }
    if outlook.fetching {
        return Err(ApiError::from(ProposeError::IncompleteLog).into());
    }
    if !session.screen.is_json() {
        for line in describe_recovery(&outlook) {
            session.screen.line(&line)?;
        }
    }
    session.confirm_by_name(given, &outlook.cluster, "--yes-cluster")?;
    change(MemberAction::Recover, &outlook.cluster, false, session)
}

/// Describes the effects of a recovery, including its losses.
fn describe_recovery(outlook: &RecoveryOutlook) -> Vec<String> {
    let RecoveryOutlook { voters, missing, last, uncommitted, version, known_lost, .. } = outlook;
    let mut lines = vec![format!(
        "this node has the log up to entry {last}, configuration v{version}; it becomes the only voter"
    )];
    if *uncommitted > 0 {
        lines.push(format!("{uncommitted} entries at its end were not confirmed yet, and take effect now"));
    }
    // All voters may be connected, but have logs that contradict each other.
    if !missing.is_empty() {
        let what = format!("{} of {voters} voters cannot be reached: {}", missing.len(), missing.join(", "));
        lines.insert(0, what);
    }
    if *known_lost > 0 {
        lines.push(format!("LOST: {known_lost} entries after {last} that another node is known to have"));
    }
    lines.push(if outlook.may_lose_more {
        format!("LOST: whatever the others have agreed on without this node after entry {last}; how much is not known here")
    } else {
        "no confirmed change is lost: a pair confirms none without both nodes".to_owned()
    });
    lines.push(
        "when the other nodes return, they drop changes that this node does not have, and log them"
            .to_owned(),
    );
    lines
}

#[cfg(test)]
mod tests {
    use cygnet_ha::consensus::credentials::CredentialsError;

    use super::*;

    #[test]
    fn a_permission_error_suggests_running_as_root() {
        let describe_recovery = |error: ErrorKind| {
            let file = PathBuf::from("/var/lib/cygnet/identity.json");
            to_api_error(CredentialsError::File { file, error: error.into() }.into()).remedy
        };
        let denied = describe_recovery(ErrorKind::PermissionDenied);
        assert!(denied.starts_with(AS_ROOT) && denied.contains("`state_dir`"), "{denied}");
        assert_eq!(describe_recovery(ErrorKind::NotFound), "");
    }

    #[test]
    fn a_machine_without_the_nodes_own_address_is_noticed() {
        let node = |address: &str| {
            let text = format!("name = \"lb1\"\n[cluster]\nname = \"demo\"\naddress = {address}\n");
            without_address(&parse_node(&text, "n").unwrap())
        };
        assert_eq!(node("\"127.0.0.1:7300\""), None);
        assert_eq!(node("[\"192.0.2.7:7300\", \"127.0.0.1:7300\"]"), None, "one link is enough");
        let describe_recovery = node("\"192.0.2.7:7300\"").unwrap();
        assert_eq!(describe_recovery, "this machine does not have the address 192.0.2.7");
    }

    #[test]
    fn a_member_is_shown_with_all_its_addresses_and_the_one_in_use_if_the_first_is_silent() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mut member = MemberView {
            id: 2,
            name: "lb2".into(),
            address: at("10.0.0.2:7300"),
            more: Vec::new(),
            via: Some(at("10.0.0.2:7300")),
            witness: false,
            standing: None,
            voter: true,
            leader: false,
            here: false,
            connected: true,
            behind: None,
            feature_level: None,
        };
        assert_eq!(format_addresses(&member), "10.0.0.2:7300");
        member.more = vec![at("192.0.2.2:7300")];
        assert_eq!(format_addresses(&member), "10.0.0.2:7300, 192.0.2.2:7300");
        member.via = Some(at("192.0.2.2:7300"));
        assert_eq!(format_addresses(&member), "10.0.0.2:7300, 192.0.2.2:7300 (reached at 192.0.2.2:7300)");
    }

    #[test]
    fn a_recovery_reports_its_losses_with_counts() {
        let mut outlook = RecoveryOutlook {
            cluster: "demo".into(),
            quorum: false,
            voters: 2,
            missing: vec!["lb2".into()],
            last: 120,
            uncommitted: 3,
            version: 41,
            known_lost: 0,
            may_lose_more: false,
            fetching: false,
        };
        let text = describe_recovery(&outlook).join("\n");
        assert!(text.contains("1 of 2 voters cannot be reached: lb2"), "{text}");
        assert!(text.contains("3 entries at its end") && !text.contains("LOST"), "{text}");
        outlook.missing.clear();
        assert!(!describe_recovery(&outlook).join("\n").contains("cannot be reached"));
        (outlook.known_lost, outlook.may_lose_more) = (7, true);
        let text = describe_recovery(&outlook).join("\n");
        assert!(text.contains("LOST: 7 entries after 120"), "{text}");
    }
}

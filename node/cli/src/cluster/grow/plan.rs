//! Prepares the files of `cygnet cluster grow`, and finds its obstacles. Changes nothing.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use cygnet_config::directory::Part;
use cygnet_config::grow::{NewNode, bound_to_machine, new_tables, with_virtual_listeners};
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::{parse_cluster, parse_cluster_for, parse_node};
use serde::Serialize;

use super::GrowArgs;
use super::sharing::share_files;
use crate::cluster::network::{CLUSTER_PORT, Network};
use crate::config::{read, read_source};
use crate::{Session, upgrade};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::guard::needed_files;
use cygnet_daemon::operations::configuration::shared_files::sources;
use cygnet_daemon::operations::configuration::source::Source;
use cygnet_daemon::operations::configuration::status::shell_word;
use cygnet_daemon::operations::configuration::{addresses_in_use, preflight};
use cygnet_daemon::types::cluster::Members;
use cygnet_daemon::types::configuration::{ConfigText, ConfigVersion, Setup};
use cygnet_daemon::types::upgrade::Upgrade;

/// The file of a directory that gets the new tables.
const PAIR_FILE: &str = "pair.toml";
/// Above the default, so that the address stays on the machine that is known to work.
const FIRST_PRIORITY: u8 = 150;

#[derive(Serialize)]
pub(super) struct Plan {
    pub(super) interface: String,
    /// The address for the other nodes.
    pub(super) address: SocketAddr,
    /// The local files that become shared ones.
    pub(super) shared: Vec<PathBuf>,
    /// The servers, listeners and files that the second machine would lack.
    pub(super) warnings: Vec<String>,
    /// Why the node cannot grow now.
    #[serde(skip)]
    pub(super) obstacles: Vec<String>,
    /// The text of the node file, unless an interrupted run has made the node a member.
    #[serde(skip)]
    pub(super) node_file: Option<String>,
    /// The cluster files that change, with their new texts.
    #[serde(skip)]
    pub(super) files: Vec<(PathBuf, String)>,
    #[serde(skip)]
    pub(super) configuration: ConfigText,
    /// The version that it replaces.
    #[serde(skip)]
    pub(super) version: u64,
    /// The files as they were when the plan was made.
    #[serde(skip)]
    source: Source,
    #[serde(skip)]
    former_node_file: Option<Vec<u8>>,
}

impl Plan {
    pub(super) fn new(args: &GrowArgs, setup: &Setup, session: &Session<'_>) -> Result<Self, ApiError> {
        let committed: ConfigVersion = session.client.get("/v1/config")?;
        let running =
            parse_cluster(&committed.text, "the running configuration").map_err(ApiError::invalid)?;
        check_alone(&running, args.vip, session)?;
        let network = Network::read(session)?;
        let (interface, own) = network.beside(args.vip, args.interface.as_deref())?;
        let own_addresses = network.own_addresses();
        if own_addresses.contains(&args.vip) {
            let error = format!("{} is this machine's own address", args.vip);
            return Err(ApiError::new(ErrorCode::Refused, error, "name an unused address of its network"));
        }

        let new_node = NewNode {
            name: &setup.node,
            cluster: &setup.cluster,
            interface: &interface,
            address: args.address.unwrap_or(SocketAddr::new(own, CLUSTER_PORT)),
            priority: FIRST_PRIORITY,
            state_dir: &setup.state_dir,
            api: &setup.api,
        };
        let node_text = if setup.standalone { new_node.text() } else { read(&setup.node_file)?.text };
        let node = parse_node(&node_text, &setup.node_file.to_string_lossy()).map_err(ApiError::invalid)?;
        let address = node.members.first().map_or(new_node.address, |member| member.address);

        let source = read_source(&setup.source)?;
        let written = with_shared_files(&source, &committed)?;
        let written = parse_cluster(&written.text, &written.file).map_err(ApiError::invalid)?;
        let tables = new_tables(&written, args.vip, args.router_id(), setup.default_page);
        let mut grown = edited(&source, own, args.vip, &tables);
        let shared = share_files(&mut grown, &written);
        let configuration = with_shared_files(&grown, &committed)?;
        let cluster =
            parse_cluster_for(&node, &configuration.text, &configuration.file).map_err(ApiError::invalid)?;

        let mut obstacles = Vec::new();
        // After an interruption, the log can be ahead of the files.
        if running != written && running != cluster {
            let source = shell_word(&setup.source.to_string_lossy());
            obstacles.push(format!(
                "{source} differs from what runs; undo the edit, or run `cygnet config apply {source}` first"
            ));
        }
        obstacles.extend(missing_capabilities(setup));
        obstacles.extend(network_obstacles(&node, &running, &cluster, &configuration, session));
        if setup.standalone {
            obstacles.extend(upgrade_obstacles(address, session));
        }

        let mut warnings = bound_to_machine(&cluster, args.vip, &own_addresses);
        let needed = needed_files(&cluster).into_iter();
        warnings.extend(
            needed.map(|file| format!("the second machine needs {} too; copy it there", file.display())),
        );
        let directory = source.directory();
        let changed = grown.parts.into_iter().filter(|part| !source.parts.contains(part));
        Ok(Self {
            interface: node.interface.unwrap_or(interface),
            address,
            shared,
            warnings,
            obstacles,
            node_file: setup.standalone.then_some(node_text),
            files: changed.map(|part| (directory.join(part.name), part.text)).collect(),
            configuration,
            version: committed.entry.version,
            source,
            former_node_file: std::fs::read(&setup.node_file).ok(),
        })
    }

    /// Fails if the cluster files have an edit that the plan lacks.
    pub(super) fn check_source(&self, setup: &Setup) -> Result<(), ApiError> {
        if read_source(&setup.source)? != self.source {
            return Err(edited_meanwhile(&setup.source));
        }
        Ok(())
    }

    pub(super) fn check_node_file(&self, setup: &Setup) -> Result<(), ApiError> {
        if std::fs::read(&setup.node_file).ok() != self.former_node_file {
            return Err(edited_meanwhile(&setup.node_file));
        }
        Ok(())
    }
}

fn with_shared_files(source: &Source, committed: &ConfigVersion) -> Result<ConfigText, ApiError> {
    let mut config = source.config_text().map_err(ApiError::invalid)?;
    sources::attach(&mut config, &source.directory(), &committed.text).into_warnings()?;
    Ok(config)
}

fn edited_meanwhile(path: &Path) -> ApiError {
    let error = format!("{} was edited while this command ran", path.display());
    ApiError::new(ErrorCode::Refused, error, "the edit was kept, and `--dry-run` shows the new plan")
}

fn check_alone(running: &ClusterConfig, vip: IpAddr, session: &Session<'_>) -> Result<(), ApiError> {
    let members: Members = session.client.get("/v1/cluster/members")?;
    let error = match running.vips.iter().find(|other| !other.has_address(vip)) {
        _ if members.members.len() > 1 => "this node is not alone any more".to_owned(),
        Some(other) => format!("this node has the virtual address {} already", other.name),
        None => return Ok(()),
    };
    let remedy = "`cygnet token create` admits another node, and `cygnet config apply` changes addresses";
    Err(ApiError::new(ErrorCode::Refused, error, remedy))
}

/// The files with the virtual address in their listeners, and with the new `tables`.
fn edited(source: &Source, own: IpAddr, vip: IpAddr, tables: &str) -> Source {
    let mut grown = source.clone();
    for part in &mut grown.parts {
        part.text = with_virtual_listeners(&part.text, own, vip);
    }
    if tables.is_empty() {
        return grown;
    }
    match grown.parts.iter_mut().find(|part| !source.is_directory || part.name == PAIR_FILE) {
        Some(part) => {
            let newline = if part.text.contains("\r\n") { "\r\n" } else { "\n" };
            part.text += &format!("\n{tables}").replace('\n', newline);
        }
        None => grown.insert(Part { name: PAIR_FILE.to_owned(), text: tables.to_owned() }),
    }
    grown
}

fn missing_capabilities(setup: &Setup) -> Option<String> {
    setup.missing_capabilities.first()?;
    let program = std::env::current_exe().unwrap_or_else(|_| "cygnet".into());
    Some(format!(
        "the node lacks {}; add them to its unit or container, or run `sudo setcap \
         cap_net_admin,cap_net_raw,cap_net_bind_service=+ep {}` and `cygnet upgrade`",
        setup.missing_capabilities.join(" and "),
        shell_word(&program.to_string_lossy())
    ))
}

/// Runs the network checks of a member before the hand-over, so that a refusal changes nothing.
fn network_obstacles(
    node: &NodeConfig,
    running: &ClusterConfig,
    cluster: &ClusterConfig,
    configuration: &ConfigText,
    session: &Session<'_>,
) -> Vec<String> {
    let node = std::sync::Arc::new(node.clone());
    session.client.block_on(async {
        let in_use = addresses_in_use::findings(&node, running, cluster).await;
        let mut obstacles: Vec<String> = in_use.iter().map(ToString::to_string).collect();
        let (running, configuration) = (running.clone(), configuration.clone());
        let checked =
            tokio::task::spawn_blocking(move || preflight::check_network(&node, &running, &configuration));
        let objection = checked.await.unwrap_or_else(|error| Err(error.to_string())).err();
        obstacles.extend(objection.iter().flat_map(|it| it.lines()).map(str::to_owned));
        obstacles
    })
}

/// Why a new process could not take over, or would serve less than the running one.
fn upgrade_obstacles(address: SocketAddr, session: &Session<'_>) -> Vec<String> {
    let rehearsal = Upgrade { dry_run: true, author: session.author.to_owned(), ..Upgrade::default() };
    let mut obstacles = match upgrade::send(&rehearsal, session) {
        Ok(done) => done.notes,
        Err(error) => return vec![error.to_string()],
    };
    if let Err(error) = TcpListener::bind(address) {
        obstacles.push(format!(
            "cannot listen on {address} for the other node: {error}; choose another --address"
        ));
    }
    obstacles
}

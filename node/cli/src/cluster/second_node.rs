//! The node file that `cygnet cluster join` writes on a machine that has none.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use clap::Args;
use cygnet_config::grow::NewNode;
use cygnet_config::{DEFAULT_API, DEFAULT_PRIORITY, DEFAULT_STATE_DIR};

use super::network::{Network, address_towards};
use crate::Session;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::run::standalone::host_name;

// Not a doc comment, because clap would use it as the help of the whole command.
#[derive(Debug, Args)]
pub(super) struct SecondNode {
    /// Write the node file for the cluster of this name, unless it exists
    #[arg(long, value_name = "NAME", requires = "vip")]
    cluster: Option<String>,
    /// With --cluster: the virtual address, whose network selects the interface
    #[arg(long, value_name = "ADDRESS", requires = "cluster")]
    vip: Option<IpAddr>,
    /// With --cluster: the interface for the virtual address
    #[arg(long, value_name = "NAME", requires = "cluster")]
    interface: Option<String>,
    /// With --cluster: the name of this node [default: the host name]
    #[arg(long, requires = "cluster")]
    name: Option<String>,
}

impl SecondNode {
    /// The text of the node file; `None` if none is requested.
    pub(super) fn text(&self, member: SocketAddr, session: &Session<'_>) -> Result<Option<String>, ApiError> {
        let Some((cluster, vip)) = self.cluster.as_deref().zip(self.vip) else { return Ok(None) };
        let address = address_towards(member)?;
        if address == member {
            let error = format!("{} is this machine's own address", member.ip());
            return Err(ApiError::new(ErrorCode::Refused, error, "run the command on the second machine"));
        }
        let (interface, _) = Network::read(session)?.beside(vip, self.interface.as_deref())?;
        let node = NewNode {
            name: &self.name.clone().unwrap_or_else(host_name),
            cluster,
            interface: &interface,
            address,
            priority: DEFAULT_PRIORITY,
            state_dir: Path::new(DEFAULT_STATE_DIR),
            api: Path::new(DEFAULT_API),
        };
        Ok(Some(node.text()))
    }
}

//! Commits the drain of a whole machine.

use std::net::IpAddr;

use cygnet_ha::clock::unix_ms;
use cygnet_ha::state::command::MACHINES_LEVEL;
use cygnet_ha::state::{DrainedMachine, SetMachine as Entry};

use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::shared::context::NodeContext;
use crate::types::machines::SetMachine;

/// Commits the operator's setting, and waits until this node has applied it.
///
/// # Errors
/// A node does not support drained machines, or there is no quorum.
pub(crate) async fn set(node: &NodeContext, address: IpAddr, drain: &SetMachine) -> Result<(), ApiError> {
    let older = if drain.admin == Admin::Drain { node.older_than(MACHINES_LEVEL).await } else { Vec::new() };
    if !older.is_empty() {
        let what = format!("{} may be too old to drain a whole machine", older.join(", "));
        let remedy = "drain it in each service (`cygnet server drain SERVICE SERVER`); or update all nodes first, and have each \
                      connected once";
        return Err(ApiError::new(ErrorCode::Refused, what, remedy));
    }
    let SetMachine { machine: name, author, comment, moves, .. } = drain.clone();
    let entry = match drain.admin {
        Admin::Ready => Entry::ready(address),
        Admin::Drain => {
            Entry::drain(address, DrainedMachine { name, author, comment, unix_ms: unix_ms(), moves })
        }
    };
    node.log.set_machine(entry).await?;
    let expected = (drain.admin == Admin::Drain).then_some(moves);
    node.wait_until(|running| running.made_from.machines.get(address).map(|known| known.moves) == expected)
        .await;
    Ok(())
}

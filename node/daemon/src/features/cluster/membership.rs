//! The API's commands for the members of the cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::events::{EventLog, Severity};
use cygnet_base::vip::PeerNode;
use cygnet_ha::consensus::{Handle, Status};
use cygnet_ha::vip::driver::Cluster;
use tokio::time::{Instant, sleep};

use crate::base::api::types::{ApiError, ErrorCode};
use crate::types::cluster::{
    MemberAction, MemberChange, MemberChanged, MemberView, Members, NewToken, TokenCreated,
};

/// How long a transfer of leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check whether the transfer is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The members as this node sees them.
pub(crate) fn members(log: &Handle) -> Members {
    let status = log.status();
    let member = |member: &cygnet_ha::consensus::MemberStatus| MemberView {
        id: member.id,
        name: member.name.clone(),
        address: member.address,
        more: member.more.clone(),
        via: member.via,
        witness: member.witness,
        standing: member.standing,
        voter: member.voter,
        leader: status.leader == Some(member.id),
        here: member.id == status.id,
        connected: member.connected,
        behind: member.matched.map(|matched| status.commit.saturating_sub(matched)),
        feature_level: log.stored_release(member.id),
    };
    Members {
        members: status.members.iter().map(member).collect(),
        commit: status.commit,
        epoch: status.epoch,
        secure: status.secure,
    }
}

/// The other nodes that can hold addresses, each with its cluster address; `None` if this node is no member.
pub(crate) fn neighbours(status: &Status) -> Option<Cluster> {
    let here = status.members.iter().find(|member| member.id == status.id)?;
    let more = here.more.iter().map(SocketAddr::ip).collect();
    let others = status.members.iter().filter(|member| member.id != status.id && !member.witness);
    let others = others
        .map(|member| (PeerNode { id: member.id, name: member.name.clone() }, member.address))
        .collect();
    Some(Cluster {
        id: status.id,
        own: here.address,
        more,
        others,
        member_addresses: other_addresses(status),
    })
}

/// All cluster addresses of the other members, witnesses included.
pub(crate) fn other_addresses(status: &Status) -> Vec<IpAddr> {
    let others = status.members.iter().filter(|member| member.id != status.id);
    others.flat_map(|member| member.more.iter().chain([&member.address])).map(SocketAddr::ip).collect()
}

/// Applies a membership change that the operator has requested.
pub(crate) async fn change(
    log: &Handle,
    events: &EventLog,
    change: MemberChange,
) -> Result<MemberChanged, ApiError> {
    let (status, name) = (log.status(), change.name.as_str());
    if change.action == MemberAction::Recover {
        return recover(log, &change).await;
    }
    if change.action == MemberAction::Rotate {
        log.rotate_tickets(&change.author).await?;
        let done =
            "a new key is on its way to all nodes, and seals session tickets in some seconds".to_owned();
        return Ok(MemberChanged { done });
    }
    let Some(member) = status.members.iter().find(|member| member.name == name) else {
        let names: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
        let remedy = format!("there are: {}", names.join(", "));
        return Err(ApiError::new(ErrorCode::NotFound, "no such member", remedy));
    };
    let done = match change.action {
        MemberAction::Remove => {
            let removed = log.remove_member(member.id, change.force).await;
            // A node that has removed itself never sees the commit.
            if member.id == status.id && log.status().removed {
                format!("{name}, this node, is no member any more, and gives its virtual addresses up")
            } else {
                removed?;
                format!("{name} is no member any more; disable Cygnet there, and clear its state directory")
            }
        }
        MemberAction::Promote => {
            log.promote_member(member.id).await?;
            format!("{name} is a voter now")
        }
        MemberAction::Transfer | MemberAction::Recover | MemberAction::Rotate => {
            transfer_leadership(log, member.id, member.voter, name).await?;
            format!("{name} leads")
        }
    };
    events.record(Severity::Info, "cluster", done.as_str(), format!("by {}", change.author));
    Ok(MemberChanged { done })
}

async fn transfer_leadership(log: &Handle, id: u64, voter: bool, name: &str) -> Result<(), ApiError> {
    if !voter {
        let error = format!("{name} does not vote, and cannot lead");
        return Err(ApiError::new(ErrorCode::Refused, error, "promote it first"));
    }
    log.transfer_leader(id).await;
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    while log.status().leader != Some(id) {
        if Instant::now() >= deadline {
            let error = format!("{name} does not lead after {} s", TRANSFER_TIMEOUT.as_secs());
            return Err(ApiError::new(
                ErrorCode::TimedOut,
                error,
                "is it connected? `cygnet cluster members`",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn recover(log: &Handle, change: &MemberChange) -> Result<MemberChanged, ApiError> {
    let outlook = log.recovery_outlook();
    if change.name != outlook.cluster {
        let error = format!("the cluster is called {}, not {}", outlook.cluster, change.name);
        return Err(ApiError::new(ErrorCode::Refused, error, "type its name to confirm"));
    }
    let epoch = log.recover().await?;
    let done =
        format!("this node is the only voter now, in epoch {epoch}; the others follow when they come back");
    Ok(MemberChanged { done })
}

/// Creates a token for a new node.
pub(crate) async fn create_token(
    log: &Handle,
    events: &EventLog,
    new: NewToken,
) -> Result<TokenCreated, ApiError> {
    let ttl = Duration::from_secs(new.ttl_s);
    let token = log.create_token(new.witness, new.learner, ttl, &new.author).await?;
    let status = log.status();
    let own = status.members.iter().find(|member| member.id == status.id);
    let Some(address) = own.map(|own| own.address) else {
        return Err(ApiError::new(ErrorCode::Error, "this node is no member", ""));
    };
    let what = format!("a join token for {} was created", if new.witness { "a witness" } else { "a node" });
    events.record(Severity::Info, "cluster", what, format!("by {}, for {} s", new.author, new.ttl_s));
    Ok(TokenCreated { token, address })
}

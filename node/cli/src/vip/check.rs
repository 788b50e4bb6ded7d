//! `cygnet vip check`.

use clap::Args;
use cygnet_config::shortened;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::features::watch_mode::has_successor;
use cygnet_daemon::reporting::status::{Status, Vips};

use crate::Session;
use crate::exit::{CommandResult, Exit};

#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet vip check www\n\n\
                        Exits with 4 if this node is drained or not ready, or if another node would serve better, and with 1 \
                        if Cygnet does not run. A fault that all nodes share counts against none.")]
pub(super) struct CheckArgs {
    /// The name of a virtual address [default: all]
    name: Option<String>,
    /// Pass while no other node is ready to take the address over; for ucarp, which can only give it up
    #[arg(long)]
    unless_last: bool,
}

pub(super) fn run(args: &CheckArgs, session: &mut Session<'_>) -> CommandResult {
    let mut response: Vips = session.client.get("/v1/vips")?;
    response.vips.retain(|vip| args.name.as_ref().is_none_or(|name| *name == vip.name));
    if response.vips.is_empty() {
        let error =
            format!("no virtual address {}", shortened(args.name.as_deref().unwrap_or("is configured")));
        return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet vip`").into());
    }
    if args.unless_last && response.vips.iter().any(|vip| vip.ranking.objection.is_some()) {
        let status: Status = session.client.get("/v1/status")?;
        for vip in response.vips.iter_mut().filter(|vip| !has_successor(&status.facts, &vip.name)) {
            vip.ranking.objection = None;
        }
    }
    if !session.screen.write_if_json(&response)? {
        for vip in &response.vips {
            session.screen.line(&match &vip.ranking.objection {
                Some(why) => format!("this node should not hold {}: {why}", vip.name),
                None => format!("this node may hold {}", vip.name),
            })?;
        }
    }
    Ok(if response.vips.iter().all(|vip| vip.ranking.objection.is_none()) {
        Exit::Ok
    } else {
        Exit::Degraded
    })
}

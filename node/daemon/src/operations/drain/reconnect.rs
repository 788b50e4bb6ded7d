//! Tells the workers which addresses have moved away, so that their HTTP clients reconnect to the new holder.

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_ha::vip::{Role, VipView};

use crate::shared::context::{NodeContext, Traffic};

/// Runs until it is dropped.
pub(crate) async fn after_moves(node: Arc<NodeContext>, traffic: Arc<Traffic>) {
    if let Some(vips) = &node.vips {
        let (mut views, mut known) = (vips.views(), Vec::new());
        loop {
            let moved = moved_away(&views.borrow_and_update());
            if moved != known {
                known.clone_from(&moved);
                Traffic::blocking(Some(&traffic), move |traffic| traffic.workers.set_moved(&moved)).await;
            }
            if views.changed().await.is_err() {
                break;
            }
        }
    }
    std::future::pending::<()>().await;
}

/// The addresses whose new clients go to other nodes, while connections to them go on here.
fn moved_away(views: &[VipView]) -> Vec<IpAddr> {
    let moved = views
        .iter()
        .filter(|view| (view.role != Role::Active || view.spread.is_some()) && view.moved.left.is_some());
    moved.flat_map(|view| view.addresses.iter().copied()).collect()
}

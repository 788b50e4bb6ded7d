//! The last step of a planned move: the offer of the address to the new holder.

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use crate::vip::peers::message::{PeerMessage, Take};
use crate::vip::shared::{AfterCount, FlowCounts, Listed, MoveStage, Node, Offer, Order, Vip};

/// Offers a peer the next term. This node keeps the address until that peer has claimed it. `move_id`: the move for which
/// the peer is prepared.
///
/// # Errors
/// Why the address cannot move there.
pub(super) fn request_takeover(
    now: Time,
    to: u64,
    move_id: Option<u64>,
    vip: &mut Vip,
    node: &mut Node,
) -> Result<(), String> {
    let source = node.peers.source(to, vip.name()).ok_or("the other node has no address there")?;
    vip.holder.set_new_holder(Some(source))?;
    node.planned_moves.set_stage(vip.name(), MoveStage::Offered);
    let offer = vip.terms.make_offer(now, to, move_id);
    send_offer(offer, vip, node);
    Ok(())
}

pub(crate) fn send_offer(offer: Offer, vip: &Vip, node: &mut Node) {
    let source = vip.holder.source().map_or_else(String::new, |own| own.to_string());
    let take = Take { vip: vip.name().to_owned(), source, term: Some(offer.term), move_id: offer.move_id };
    node.send_message(Some(offer.to), PeerMessage::take(take));
}

/// Continues a move that forwards no connections: resets them if they must be, and then requests the takeover.
pub(crate) fn on_counted(now: Time, Listed { list, closed, .. }: Listed, vip: &mut Vip, node: &mut Node) {
    let count = list.as_ref().map_err(Clone::clone).map(|(flows, beyond)| {
        let listed = FlowCounts::of(flows);
        FlowCounts { connections: listed.connections + beyond, ..listed }
    });
    let AfterCount { reset, takeover_by } = match closed {
        Some(closed) => node.planned_moves.on_reset(vip.name(), closed.is_ok()),
        None => node.planned_moves.on_counted(vip.name(), &count),
    };
    if let (Some(why), Ok((mut flows, _))) = (reset, list) {
        // UDP has no reset.
        flows.retain(|flow| !flow.is_udp());
        let what = format!("this node resets {} connections, which cannot survive the move", flows.len());
        vip.emit(node, Severity::Warning, what, why);
        node.order(Order::List { router: vip.id, move_id: None, close: Some(flows) });
    }
    if let Some(to) = takeover_by
        && let Err(why) = request_takeover(now, to, None, vip, node)
    {
        node.planned_moves.on_failed(vip.name(), &why);
    }
}

//! The inputs and orders of the core, and the state that its parts share.
//!
//! Each part keeps its own state private. It gets the [`Node`] and, if it belongs to one virtual router, that router's [`Vip`].

mod input;
mod node;
mod order;
mod planned_moves;
mod rules;
mod saved_move;
mod terms;
mod upgrade;
mod vip;

pub use input::{Input, InterfaceState, Listed, Readiness, RouterId, UdpTraffic};
pub use node::extra_move_time;
pub(crate) use node::{Node, Stall};
pub use order::Order;
pub(crate) use planned_moves::{
    AfterCount, ConnectionFate, MoveStage, OpenRequest, PlannedMove, RequestKind, TAKEOVER_TIME,
};
pub use planned_moves::{FlowCounts, MoveReply, MoveRequest, Moved, NotMoved, NotMovedCause};
pub use rules::{MoveRules, Neighbour, NewConnections, OwnFlows, RuleChange, RulesUpdate};
pub use saved_move::SavedMove;
pub(crate) use saved_move::{MoveEnd, SavedSide};
pub(crate) use saved_move::{SavedNewHolder, SavedOldHolder};
pub(crate) use terms::Offer;
pub(crate) use upgrade::Upgrade;
pub(crate) use vip::{SpreadState, Vip};

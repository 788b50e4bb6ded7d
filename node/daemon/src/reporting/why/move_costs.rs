//! Records the connections that a move of an address has broken, while the former holder's last report is still known.

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::events::Severity;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_ha::vip::{Role, VipView};
use tokio::sync::watch;
use tokio::time::timeout;

use super::moves::COST;
use crate::base::age::age;
use crate::reporting::status::collect::StatusCollector;
use crate::shared::context::NodeContext;
use crate::shared::view::REPORT_AGE_MAX;
use crate::types::facts::{FactSource as _, Facts};

/// Records the connections of the former holder whenever this node takes an address over. Runs until it is
/// dropped.
pub(crate) async fn record(node: Arc<NodeContext>, status: Arc<StatusCollector>) {
    let Some(mut views) = node.vips.as_ref().map(VipHandle::views) else {
        return std::future::pending().await;
    };
    let mut before = BTreeMap::new();
    loop {
        let now = Arc::clone(&views.borrow_and_update());
        if now.iter().any(|view| has_just_taken_over(&before, view)) {
            let facts = status.facts();
            for view in now.iter().filter(|view| has_just_taken_over(&before, view)) {
                let view = with_transfer(views.clone(), view).await;
                for (what, why) in costs(&facts, &view) {
                    node.events.record_kind(Severity::Info, &format!("vip {}", view.name), COST, what, why);
                }
            }
        }
        before = now.iter().map(|view| (view.name.clone(), view.role)).collect();
        if views.changed().await.is_err() {
            // The elections have ended, and the node is about to.
            return std::future::pending().await;
        }
    }
}

/// The count of forwarded connections follows the change of role, once the former holder has sent its last ones.
async fn with_transfer(mut views: watch::Receiver<Arc<Vec<VipView>>>, vip: &VipView) -> VipView {
    let find = |all: &[VipView]| all.iter().find(|it| it.name == vip.name).cloned();
    let is_counted = |it: VipView| it.moved.rules.is_empty() || it.moved.sends_on.is_some();
    let counted = timeout(REPORT_AGE_MAX, views.wait_for(|all| find(all).is_none_or(is_counted))).await;
    counted.ok().and_then(|all| find(&all.ok()?)).unwrap_or_else(|| vip.clone())
}

/// Whether this node has just taken the address over, rather than having held it from the start.
fn has_just_taken_over(before: &BTreeMap<String, Role>, view: &VipView) -> bool {
    view.role == Role::Active && before.get(&view.name) == Some(&Role::Standby)
}

/// The number and the fate of the connections on all nodes that reported themselves as active. If the move keeps
/// connections, the number that this node forwards.
fn costs(facts: &Facts, vip: &VipView) -> Vec<(String, &'static str)> {
    if let Some(on) = &vip.moved.sends_on {
        let flows = if on.flows > 0 { format!(" and {} UDP flows", on.flows) } else { String::new() };
        let what = format!("{} connections{flows} go on through {} until they end", on.connections, on.to);
        return vec![(what, "this node forwards their packets")];
    }
    let others = facts.members.iter().filter(|member| !member.here);
    let cost = others.filter_map(|member| {
        let report =
            member.report.as_ref().filter(|report| report.roles.get(&vip.name) == Some(&Role::Active))?;
        let (name, connections) = (&member.name, report.connections);
        let before = age(member.report_age_ms.unwrap_or(0));
        let what = format!("{name} had {connections} connections at its last report, {before} before");
        Some((
            what,
            "if that node is dead, they are lost; if it is alive, its events show what becomes of them",
        ))
    });
    cost.collect()
}

#[cfg(test)]
mod tests {
    use cygnet_ha::vip::ForwardingView;

    use super::*;
    use crate::tests::fake::{facts, vip};

    #[test]
    fn the_cost_is_what_the_former_holder_reported_last() {
        let mut facts = facts();
        let whats = |facts: &Facts, vip: &VipView| {
            costs(facts, vip).into_iter().map(|(what, _)| what).collect::<Vec<_>>()
        };
        let mut www = vip();
        www.moved.sends_on = None;
        assert!(whats(&facts, &www).is_empty(), "it stood by");
        let report = facts.members[1].report.as_mut().expect("a report");
        (report.connections, report.roles) = (25, [("www".to_owned(), Role::Active)].into());
        let reported = whats(&facts, &www);
        assert_eq!(reported, ["lb2 had 25 connections at its last report, 300ms before"]);
        assert!(whats(&facts, &VipView { name: "mail".to_owned(), ..www.clone() }).is_empty());
        www.moved.sends_on =
            Some(ForwardingView { to: "lb2".to_owned(), connections: 24, flows: 0, since_ms: 3 });
        assert_eq!(whats(&facts, &www), ["24 connections go on through lb2 until they end"]);
    }

    #[test]
    fn only_a_standby_that_becomes_active_has_taken_over() {
        let before = |role| BTreeMap::from([("www".to_owned(), role)]);
        assert!(has_just_taken_over(&before(Role::Standby), &vip()));
        assert!(!has_just_taken_over(&before(Role::Active), &vip()));
        assert!(!has_just_taken_over(&BTreeMap::new(), &vip()));
    }
}

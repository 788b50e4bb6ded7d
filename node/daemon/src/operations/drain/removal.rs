//! `cygnet cluster remove` ends a node for good, so it first runs the checks of a drain on that node.

use std::time::Duration;

use cygnet_ha::vip::Role;

use super::NodeDrain;
use super::consequences::consequences;
use crate::base::api::ApiResult;
use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::features::cluster::routes::RemovalCheck;
use crate::operations::switchover::{CHECKS_TIMEOUT, SwitchoverApi, checks, checks_deadline};
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::drain::SetNode;
use crate::types::facts::{Facts, MemberFacts};

/// The other node waits for pending checks before it responds.
const RESPONSE_TIMEOUT: Duration = CHECKS_TIMEOUT.saturating_add(Duration::from_secs(5));

impl RemovalCheck for NodeDrain {
    async fn check_removal(&self, name: &str) -> ApiResult<()> {
        let objection = if name == self.node.config.name {
            self.objection().await
        } else {
            self.objection_of(name).await
        };
        let Some(why) = objection else { return Ok(()) };
        let remedy = "see `cygnet status`; --force removes it nevertheless, and clients are turned away";
        Err(ApiError::new(ErrorCode::Refused, format!("{name} is still needed: {why}"), remedy))
    }
}

impl NodeDrain {
    /// Why a drain of this node would be refused.
    pub(crate) async fn objection(&self) -> Option<String> {
        own_objection(self.switchover.facts_before_move(false, None, checks_deadline()).await)
    }

    async fn objection_of(&self, name: &str) -> Option<String> {
        let body = |response| match response {
            PeerResponse::DrainObjection(objection) => Some(objection),
            _ => None,
        };
        let peers = &self.switchover.peers;
        match peers.broadcast(Some(name), PeerRequest::CheckDrain, RESPONSE_TIMEOUT, body).await.pop()? {
            Ok(response) => response.body,
            Err(_) => reported_objection(&self.switchover.status.node_facts().members, name),
        }
    }
}

fn own_objection(facts: Facts) -> Option<String> {
    // The log refuses to remove the only balancer, also with --force.
    if facts.members.iter().all(|member| member.here || member.witness) {
        return None;
    }
    let drain = SetNode {
        admin: Admin::Drain,
        watch: false,
        author: String::new(),
        comment: String::new(),
        force: false,
        dry_run: true,
    };
    let refusal = consequences(&checks::narrow(facts, &[]), &drain).err()?;
    (refusal.code == ErrorCode::Refused).then_some(refusal.error)
}

/// Judges a node that is older or does not respond by the reports. A lost node has none, and can be removed.
fn reported_objection(members: &[MemberFacts], name: &str) -> Option<String> {
    let report = members.iter().find(|member| member.name == name)?.current_report()?;
    let (vip, _) = report.roles.iter().find(|(vip, role)| {
        **role == Role::Active
            && !members.iter().filter_map(MemberFacts::current_report).any(|other| other.stands_by(vip))
    })?;
    Some(format!("no other node is ready to hold {vip}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;

    #[test]
    fn the_holder_is_removed_only_if_another_node_is_ready() {
        let mut facts = facts();
        facts.members[0].report = facts.members[1].report.clone();
        facts.members[0].report.as_mut().unwrap().roles.insert("www".to_owned(), Role::Active);
        assert_eq!(own_objection(facts.clone()), None);
        assert_eq!(reported_objection(&facts.members, "lb1"), None);

        facts.members[1].report.as_mut().unwrap().ready = false;
        let expected = Some("no other node is ready to hold www".to_owned());
        assert_eq!(own_objection(facts.clone()), expected);
        assert_eq!(reported_objection(&facts.members, "lb1"), expected);
        assert_eq!(reported_objection(&facts.members, "lb2"), None);
    }
}

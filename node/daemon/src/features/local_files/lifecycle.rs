//! Passes the pages, lists and passwords that their files no longer have to the new process of an upgrade.

use std::sync::Arc;

use crate::base::costly::aside;
use crate::shared::context::Traffic;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::types::attachments::Attachments;

pub(crate) struct RuleFilesInUse(pub(crate) Arc<Traffic>);

impl Lifecycle for RuleFilesInUse {
    const NAME: &'static str = "rule_files";
    /// The keys are paths.
    type UpgradeData = Attachments;

    fn upgrade_data(&self) -> Attachments {
        Attachments(aside(|| self.0.workers.plan().former_rule_files()))
    }

    async fn close(self: Arc<Self>, _: End) {}
}

//! The hooks at the end of a process. Their queues pass to the next one in a file.

use std::sync::Arc;

use super::Hooks;
use crate::shared::lifecycle::{End, Lifecycle};

impl Lifecycle for Hooks {
    const NAME: &'static str = "hooks";
    type HandOver = ();

    async fn finish(&self) {
        super::finish(self).await;
    }

    fn hand_over(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        match end {
            End::Stop => super::close(&self, super::End::Stop).await,
            End::Retire => super::close(&self, super::End::Upgrade).await,
            End::Withdraw => {}
        }
    }
}

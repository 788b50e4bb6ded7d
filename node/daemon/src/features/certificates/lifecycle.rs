//! Passes the certificates that their files no longer have to the new process of an upgrade.

use std::sync::Arc;

use cygnet_traffic::tls::InheritedCertificates;

use crate::base::costly::aside;
use crate::shared::context::Traffic;
use crate::shared::lifecycle::{End, Lifecycle};

pub(crate) struct CertificatesInUse(pub(crate) Arc<Traffic>);

impl Lifecycle for CertificatesInUse {
    const NAME: &'static str = "certificates";
    type UpgradeData = InheritedCertificates;

    fn upgrade_data(&self) -> InheritedCertificates {
        let mut certificates = InheritedCertificates::default();
        let plan = self.0.workers.plan();
        let contexts = plan.services.iter().filter_map(|service| service.tls.as_ref()?.as_ref().ok());
        aside(|| contexts.for_each(|context| context.export_for_upgrade(&mut certificates)));
        certificates
    }

    async fn close(self: Arc<Self>, _: End) {}
}

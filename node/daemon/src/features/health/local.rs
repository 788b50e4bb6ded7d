//! Health checks of local programs that belong to virtual addresses (`[vip.check]`), such as a name server on that
//! address. The elections prefer a node on which the check passes.

use std::collections::HashMap;
use std::sync::Arc;

use cygnet_config::model::{Endpoint, LocalCheck, TlsConnect, Vip};
use cygnet_ha::events::Severity;
use cygnet_traffic::health::probe::{Target, probe};
use cygnet_traffic::plan::{Ready, SourceAddress, tls_of_check};
use cygnet_traffic::tls::ClientContext;
use futures_util::future::join_all;

use super::{Key, Monitor};
use crate::types::findings::VIP;
use crate::types::health::CheckView;

/// The name of the program among the servers.
const PROGRAM: &str = "program";

/// Why the local check of a virtual address fails; `None` if it passes, or is not configured.
pub(crate) fn problem(health: &Monitor, vip: &Vip) -> Option<String> {
    let check = vip.check.as_ref()?;
    let view = health.view(&format!("{VIP}{}", vip.name), PROGRAM).filter(CheckView::is_down)?;
    Some(format!("{} fails its health check: {}", check.address, view.reason.unwrap_or_default()))
}

/// Runs the checks of these addresses out of turn, and returns those that pass. Their names begin with [`VIP`].
pub(crate) async fn passing(health: &Monitor, vips: Vec<String>) -> Vec<String> {
    let check = async |vip: String| {
        let target = health.core().targets.get(&(Arc::from(&*vip), Arc::from(PROGRAM))).cloned()?;
        // Only the regular checks have the password, and a failed login may lock its user.
        (target.check.password.is_none() && probe(&target).await.has_passed()).then_some(vip)
    };
    join_all(vips.into_iter().map(check)).await.into_iter().flatten().collect()
}

/// The TLS contexts of these checks, created when their settings change.
#[derive(Default)]
pub(super) struct Contexts(HashMap<TlsConnect, Ready<ClientContext>>);

impl Contexts {
    /// The targets of all these checks.
    pub(super) fn targets(&mut self, vips: &[Vip]) -> Vec<(Key, Target)> {
        let mut before = std::mem::take(&mut self.0);
        let mut target = |(vip, local): (&Vip, &LocalCheck)| {
            let tls = tls_of_check(&local.check).map(|settings| {
                let context = before.remove(&settings).or_else(|| self.0.get(&settings).cloned());
                let made = || ClientContext::new(&settings).map_err(|error| Arc::from(error.to_string()));
                let context = context.unwrap_or_else(made);
                self.0.insert(settings, context.clone());
                context
            });
            let key = (Arc::from(format!("{VIP}{}", vip.name)), Arc::from(PROGRAM));
            // The connection stays on this node, so the kernel may choose the source.
            let target = Target {
                tls,
                ..Target::new(local.address.clone(), Ok(SourceAddress::Kernel), Arc::new(local.check.clone()))
            };
            (key, target)
        };
        vips.iter().filter_map(|vip| Some((vip, vip.check.as_ref()?))).map(&mut target).collect()
    }
}

/// The event for a program that goes up or down.
pub(super) fn event(up: bool, address: &Endpoint) -> (Severity, &'static str, String) {
    match up {
        true => {
            (Severity::Info, "program-up", format!("the program at {address} passes its health check again"))
        }
        false => {
            (Severity::Warning, "program-down", format!("the program at {address} fails its health check"))
        }
    }
}

//! The certificate of the page's port, kept up to date with its source.

use std::sync::Arc;
use std::time::Instant;

use cygnet_config::model::TlsListen;
use cygnet_ha::clock::unix_s;
use cygnet_traffic::tls::{KeptCertificates, ServerContext, Stage, TICKET_ROTATION, Tickets};

use crate::status::{CertificateFacts, age};

pub(super) struct PageCertificate {
    pub(super) settings: TlsListen,
    pub(super) context: ServerContext,
    tickets: Tickets,
    rotated: Instant,
}

impl PageCertificate {
    /// Reads the files. While ACME has issued nothing, the `former` certificate stays in use if it has one of the names.
    pub(super) fn load(
        settings: &TlsListen,
        former: Option<&Self>,
        kept: &Arc<KeptCertificates>,
    ) -> Result<Self, String> {
        let tickets = Tickets::random().map_err(|error| error.to_string())?;
        let former = former.map(|former| &former.context).filter(|former| former.can_bridge(settings));
        let (context, _) = ServerContext::replacing(former, settings, tickets.keys(), kept)
            .map_err(|error| error.to_string())?;
        Ok(Self { settings: settings.clone(), context, tickets, rotated: Instant::now() })
    }

    /// Reads files that have changed. Returns the problem of the certificate, if it has one.
    pub(super) fn refresh(&mut self) -> Option<String> {
        if self.rotated.elapsed() >= TICKET_ROTATION && self.tickets.rotate_own().is_ok() {
            self.rotated = Instant::now();
        }
        if let Some(why) = self.context.refresh().unusable {
            return Some(format!("the former certificate stays in use: {why}"));
        }
        let CertificateFacts { file, left_s, stage, .. } = self.facts()?;
        match stage {
            Stage::Good | Stage::Soon => None,
            Stage::Urgent => {
                Some(format!("the certificate {file} ends in {}", age(left_s.unsigned_abs() * 1000)))
            }
            Stage::Ended => Some(format!("the certificate {file} has ended")),
        }
    }

    /// `None` while there is only a stand-in for a certificate from ACME.
    pub(super) fn facts(&self) -> Option<CertificateFacts> {
        let ((file, lifetime), now) = (self.context.lifetimes().pop()?, unix_s());
        Some(CertificateFacts {
            file: file.display().to_string(),
            not_after: lifetime.ends,
            left_s: lifetime.ends.saturating_sub(now),
            stage: lifetime.stage(now),
        })
    }
}

//! The certificate of the page's port, kept up to date with its source.

use std::sync::Arc;
use std::time::Instant;

use cygnet_base::clock::unix_s;
use cygnet_config::model::{Page, TlsListen};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_traffic::access::passwords::Passwords;
use cygnet_traffic::tls::{
    CertificateIndex, ContextError, FlawKind, KeptCertificates, ServerContext, Stage, TICKET_ROTATION,
    Tickets,
};

use crate::base::age::age;
use crate::types::facts::CertificateFacts;

pub(crate) struct PageCertificate {
    pub(crate) settings: TlsListen,
    pub(crate) context: ServerContext,
    tickets: Tickets,
    rotated: Instant,
}

impl PageCertificate {
    /// Reads the files. While ACME has issued nothing, the `former` certificate stays in use if it has one of the names.
    pub(crate) fn load(
        settings: &TlsListen,
        former: Option<&Self>,
        kept: &Arc<KeptCertificates>,
    ) -> Result<Self, ContextError> {
        let tickets = Tickets::random()?;
        let formers: CertificateIndex =
            former.into_iter().flat_map(|it| it.context.presented(|_| true)).collect();
        let (context, _) = ServerContext::replacing(&formers, settings, tickets.keys(), kept)?;
        Ok(Self { settings: settings.clone(), context, tickets, rotated: Instant::now() })
    }

    /// Reads files that have changed. Returns the problem of the certificate, if it has one.
    pub(crate) fn refresh(&mut self) -> Option<String> {
        if self.rotated.elapsed() >= TICKET_ROTATION && self.tickets.rotate_own().is_ok() {
            self.rotated = Instant::now();
        }
        if let Some(why) = self.context.refresh().unusable {
            return Some(format!("the former certificate stays in use: {why}"));
        }
        let mut flaws = self.context.review(unix_s()).flaws.into_iter();
        if let Some(flaw) = flaws.find(|it| matches!(it.kind, FlawKind::Refused | FlawKind::Doubtful)) {
            return Some(flaw.what);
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
    pub(crate) fn facts(&self) -> Option<CertificateFacts> {
        let ((file, lifetime), now) = (self.context.lifetimes().into_iter().next()?, unix_s());
        Some(CertificateFacts {
            file: file.display().to_string(),
            not_after: lifetime.ends,
            left_s: lifetime.ends.saturating_sub(now),
            stage: lifetime.stage(now),
        })
    }
}

/// Why this node could not serve a page. Blocks on files.
pub(crate) fn problems(page: &Page, kept: &Arc<KeptCertificates>) -> Vec<Problem> {
    let users = (!page.public).then(|| Passwords::of_users(&page.users).err()).flatten();
    let users =
        users.map(|what| Problem::new(CLUSTER_FILE, "page.users", what, "make it with `cygnet access hash`"));
    let check = |tls| PageCertificate::load(tls, None, kept)?.context.check_dates();
    let tls = page.tls.as_ref().and_then(|tls| check(tls).err());
    users.into_iter().chain(tls.map(|error| error.to_problem("page.tls"))).collect()
}

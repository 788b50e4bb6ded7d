//! Adds and removes the TXT records of dns-01, through the operator's program or as updates to a name server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::Rfc2136;
use openssl::sha::sha256;

use super::{Session, base64url, mac_key, refused};
use crate::base::task;
use crate::features::acme::record::Challenge;
use crate::features::acme::step::{Scope, StepError, StepResult};
use crate::features::dns::update::{Edit, Primary};
use crate::features::hooks::command;

/// How long one record may take, including the wait for the name servers.
const DNS_TIMEOUT: Duration = Duration::from_secs(600);

impl Session<'_> {
    /// The error has all names that have failed, so that one new order can give them other challenges.
    pub(super) async fn edit_dns(
        &self,
        edit: Edit,
        challenges: &[Challenge],
    ) -> Result<StepResult, StepError> {
        let began = Instant::now();
        let mut failures = Vec::new();
        for Challenge { name, key_authorization, .. } in challenges {
            let record = format!("_acme-challenge.{}", name.trim_start_matches("*."));
            let value = base64url(&sha256(key_authorization.as_bytes()));
            let result = match &self.task.authority.rfc2136 {
                Some(settings) => self.send_update(settings, edit, &record, &value).await,
                None => self.run_program(edit, &record, value).await,
            };
            failures.extend(result.err().map(|reason| (name.clone(), reason)));
            // What hangs for one name would hold up all other orders for each further one.
            if !failures.is_empty() && began.elapsed() >= DNS_TIMEOUT {
                break;
            }
        }
        if failures.is_empty() {
            return Ok(StepResult::Done);
        }
        let (names, mut reasons): (Vec<String>, Vec<String>) = failures.into_iter().unzip();
        reasons.dedup();
        Err(StepError { scope: Scope::Names(names), ..refused(reasons.join("; ")) })
    }

    async fn run_program(&self, edit: Edit, record: &str, value: String) -> Result<(), String> {
        let program = &self.task.authority.dns;
        let path = program.first().ok_or("[[acme]] has no `dns` any more")?;
        let arguments = [edit.verb().to_owned(), record.to_owned(), value];
        let command: Vec<String> = program.iter().cloned().chain(arguments).collect();
        let error = command::run(&command, Vec::new(), b"", DNS_TIMEOUT).await.detailed_error();
        error.map_or(Ok(()), |error| Err(format!("{path} {} {record}: {error}", edit.verb())))
    }

    async fn send_update(
        &self,
        settings: &Rfc2136,
        edit: Edit,
        record: &str,
        value: &str,
    ) -> Result<(), String> {
        let source = settings.key.clone();
        let kept = Arc::clone(&self.client.kept);
        let key = task::spawn_blocking(move || mac_key(&source, &kept))
            .await
            .map_err(|error| error.to_string())??;
        let primary = Primary::new(&self.client.node, settings, key).await?;
        let edited = primary.edit(edit, record, value, DNS_TIMEOUT).await;
        edited.map_err(|error| format!("cannot {} {record} at {}: {error}", edit.verb(), settings.server))
    }
}

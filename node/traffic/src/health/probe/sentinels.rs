//! Has the Sentinels confirm a Redis server that reports to be the primary.
//!
//! After a failover the former primary keeps that role for some 10 s, and then discards the writes that it has got meanwhile.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU8;

use cygnet_config::model::{CheckKind, ProtocolCheck};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{CONNECT, Failure, READ_BYTES, Target, close_gracefully, reach, read, send};
use crate::health::protocol::sentinel::{Opinion, Progress, Query};
use crate::plan::SourceAddress;

/// Why the server is not the primary, if the Sentinels say so. Silent Sentinels never fail a check.
pub(super) async fn objection(target: &Target) -> Option<String> {
    let CheckKind::Protocol(settings) = &target.check.kind else { return None };
    let server = target.address.inet().filter(|_| !settings.sentinels.is_empty())?;
    let opinion = newest_opinion(settings, target).await;
    target.memory.set_sentinel_failure(opinion.as_ref().err().cloned());
    let primary = opinion.ok()?.primary;
    let is_confirmed =
        (primary.ip().to_canonical(), primary.port()) == (server.ip().to_canonical(), server.port());
    (!is_confirmed).then(|| format!("the Sentinels report {primary} as the primary"))
}

/// Waits for a majority only, so that a dead Sentinel delays no check. A majority has authorized each failover.
async fn newest_opinion(settings: &ProtocolCheck, target: &Target) -> Result<Opinion, String> {
    let mut queries = JoinSet::new();
    for &sentinel in &settings.sentinels {
        let (settings, target) = (settings.clone(), target_at(sentinel, target));
        let deadline = Instant::now() + target.check.timeout;
        queries.spawn(async move {
            let reason = match timeout_at(deadline, query(&settings, &target)).await {
                Ok(Ok(opinion)) => return Ok(opinion),
                Ok(Err(failure)) => failure.into_reason(),
                Err(_) => format!("no response within {:?}", target.check.timeout),
            };
            Err(format!("{sentinel}: {reason}"))
        });
    }
    let (mut opinions, mut failures) = (Vec::new(), Vec::new());
    while opinions.len() <= settings.sentinels.len() / 2
        && let Some(ended) = queries.join_next().await
    {
        match ended.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(opinion) => opinions.push(opinion),
            Err(reason) => failures.push(reason),
        }
    }
    // The other queries end in order, by their deadline.
    queries.detach_all();
    let newest = opinions.into_iter().max_by_key(|opinion| opinion.epoch);
    newest.ok_or_else(|| failures.into_iter().min().unwrap_or_default())
}

/// A Sentinel is reached like the server, but without its PROXY protocol and its names.
fn target_at(sentinel: SocketAddr, server: &Target) -> Target {
    let fits = |source: &SourceAddress| source.address().is_some_and(|it| it.is_ipv4() == sentinel.is_ipv4());
    let start = server.start.clone().ok().filter(fits).unwrap_or(SourceAddress::Kernel);
    Target {
        tls: server.tls.clone(),
        password: server.password.clone(),
        ..Target::new(sentinel.into(), Ok(start), server.check.clone())
    }
}

async fn query(settings: &ProtocolCheck, target: &Target) -> Result<Opinion, Failure> {
    let start = *target.start.as_ref().map_err(|reason| Failure::Server(reason.to_string()))?;
    let (mut stream, _) = reach(target, start, &AtomicU8::new(CONNECT)).await?;
    let name = settings.master_name.as_deref().unwrap_or_default();
    let mut query = Query::new(name, settings.user.as_deref(), target.password.as_ref());
    let mut buffer = [0; READ_BYTES];
    send(&mut stream, &query.first()).await?;
    let result = loop {
        let progress = match read(&mut stream, &mut buffer).await? {
            0 => Err("the connection ended before the response was complete".to_owned()),
            count => query.take(&buffer[..count]),
        };
        match progress {
            Ok(Progress::More) => {}
            Ok(Progress::Send(request)) => send(&mut stream, &request).await?,
            Ok(Progress::Done(opinion)) => break Ok(opinion),
            Err(reason) => break Err(Failure::Server(reason)),
        }
    };
    tokio::spawn(close_gracefully(stream, b""));
    result
}

impl Failure {
    fn into_reason(self) -> String {
        match self {
            Self::Server(reason) | Self::Local(reason) => reason,
            Self::Unhealthy(mut unhealthy) => std::mem::take(unhealthy.reason_mut()),
        }
    }
}

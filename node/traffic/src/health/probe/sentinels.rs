//! Has the Sentinels confirm a Redis server that reports to be the primary.
//!
//! After a failover the former primary keeps that role for some 10 s, and then discards the writes that it has got meanwhile.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;

use cygnet_config::model::{CheckKind, Endpoint, ProtocolCheck};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::{CONNECT, CheckFailure, READ_BYTES, Target, close_gracefully, reach, read, send};
use crate::health::password::Password;
use crate::health::protocol::sentinel::{Opinion, Progress, Query};
use crate::plan::{Ready, SourceAddress};
use crate::tls::ClientContext;

/// The addresses of a host name, the preferred one first; or why it has none.
pub type Lookup = Result<Vec<IpAddr>, String>;

/// Resolves the host names of Sentinels, and those that they report.
pub trait HostLookup: fmt::Debug + Send + Sync {
    fn addresses(&self, name: &str) -> Pin<Box<dyn Future<Output = Lookup> + Send>>;
}

/// The means to query the Sentinels of a check.
#[derive(Clone, Debug, Default)]
pub struct SentinelAccess {
    /// The content of `sentinel_password`.
    pub password: Option<Password>,
    /// The TLS towards each server of the service. A Sentinel usually has the certificate of its machine.
    pub tls: Vec<(IpAddr, Ready<ClientContext>)>,
    pub lookup: Option<Arc<dyn HostLookup>>,
}

impl SentinelAccess {
    async fn addresses(&self, host: &str) -> Lookup {
        match (host.parse(), &self.lookup) {
            (Ok(address), _) => Ok(vec![address]),
            (Err(_), Some(lookup)) => lookup.addresses(host).await,
            (Err(_), None) => Err("host names are not resolved for this check".to_owned()),
        }
    }
}

/// Why the server is not the primary, if the Sentinels say so. Silent Sentinels never fail a check.
pub(super) async fn objection(target: &Target) -> Option<String> {
    let CheckKind::Protocol(settings) = &target.check.kind else { return None };
    let server = target.address.inet().filter(|_| !settings.sentinels.is_empty())?;
    let other = other_primary(settings, target, server).await;
    target.memory.set_sentinel_failure(other.as_ref().err().cloned());
    Some(format!("the Sentinels report {} as the primary", other.ok()??))
}

/// The primary that the Sentinels report, unless it is `server`.
async fn other_primary(
    settings: &ProtocolCheck,
    target: &Target,
    server: SocketAddr,
) -> Result<Option<String>, String> {
    let Opinion { host, port, .. } = newest_opinion(settings, target).await?;
    let addresses = timeout(target.check.timeout, target.sentinels.addresses(&host))
        .await
        .unwrap_or_else(|_| Err("DNS does not respond".to_owned()))
        .map_err(|reason| format!("they report {host}, which does not resolve: {reason}"))?;
    if port == server.port() && addresses.iter().any(|it| it.to_canonical() == server.ip().to_canonical()) {
        return Ok(None);
    }
    Ok(Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }))
}

/// Waits for a majority only, so that a dead Sentinel delays no check. A majority has authorized each failover.
async fn newest_opinion(settings: &ProtocolCheck, target: &Target) -> Result<Opinion, String> {
    let mut queries = JoinSet::new();
    for sentinel in settings.sentinels.clone() {
        let settings = settings.clone();
        let target = target.clone();
        let deadline = Instant::now() + target.check.timeout;
        queries.spawn(async move {
            let reason = match timeout_at(deadline, query(&settings, &sentinel, &target)).await {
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

/// A Sentinel is reached like the server on its machine, or else like the checked one, but without the PROXY protocol.
async fn target_at(sentinel: &Endpoint, server: &Target) -> Result<Target, String> {
    let access = &server.sentinels;
    let address = match sentinel.named() {
        Some(host) => {
            access.addresses(&host.name).await?.first().copied().zip(host.port).map(SocketAddr::from)
        }
        None => sentinel.inet(),
    };
    let address = address.ok_or("it has no address")?;
    let fits = |source: &SourceAddress| source.address().is_some_and(|it| it.is_ipv4() == address.is_ipv4());
    let start = server.start.clone().ok().filter(fits).unwrap_or(SourceAddress::Kernel);
    let tls = access.tls.iter().find(|(machine, _)| *machine == address.ip());
    Ok(Target {
        tls: tls.map(|(_, tls)| tls).or(server.tls.as_ref()).cloned(),
        tls_name: sentinel.named().map(|host| host.name.clone()),
        ..Target::new(address.into(), Ok(start), server.check.clone())
    })
}

async fn query(
    settings: &ProtocolCheck,
    sentinel: &Endpoint,
    server: &Target,
) -> Result<Opinion, CheckFailure> {
    let target = &target_at(sentinel, server).await.map_err(CheckFailure::Server)?;
    let (user, password) = match server.check.sentinel_password {
        Some(_) => (&settings.sentinel_user, &server.sentinels.password),
        None => (&settings.user, &server.password),
    };
    let start = *target.start.as_ref().map_err(|reason| CheckFailure::Server(reason.to_string()))?;
    let (mut stream, _) = reach(target, start, &AtomicU8::new(CONNECT)).await?;
    let name = settings.master_name.as_deref().unwrap_or_default();
    let mut query = Query::new(name, user.as_deref(), password.as_ref());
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
            Err(reason) => break Err(CheckFailure::Server(reason)),
        }
    };
    tokio::spawn(close_gracefully(stream, b""));
    result
}

impl CheckFailure {
    fn into_reason(self) -> String {
        match self {
            Self::Server(reason) | Self::Refused(reason) | Self::Local(reason) => reason,
            Self::Unhealthy(mut unhealthy) => std::mem::take(unhealthy.reason_mut()),
        }
    }
}

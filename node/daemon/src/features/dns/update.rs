//! Adds and removes TXT records with dynamic updates (RFC 2136), and waits until the zone's name servers have them.
//!
//! All messages to the primary are signed with TSIG (RFC 8945). A server with views selects one by the key, so its
//! queries and its updates are about the same zone.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::unix_s;
use cygnet_base::resolved::ResolvedAddresses;
use cygnet_config::model::{self, Rfc2136};
use futures_util::future::{join_all, try_join_all};
use hickory_proto::op::{Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError};
use hickory_proto::rr::{Name, RData, Record, RecordSet, RecordType, TSigner};
use tokio::time::{sleep, timeout};

use super::driver::build_resolver;
use super::resolver::Resolver;
use crate::shared::context::NodeContext;

const PORT: u16 = 53;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time to live of a record, seconds. A resolver that has cached it misses the value of the next order.
const TTL: u32 = 1;
/// The difference between the clocks that a signature allows, seconds, as RFC 8945 recommends.
const FUDGE: u16 = 300;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a name server gets for its zone transfer if this node cannot query it, as behind a firewall.
const UNSEEN_DELAY: Duration = Duration::from_secs(60);
/// The most name servers of a zone that are waited for.
const NAME_SERVERS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    Add,
    Remove,
}

impl Edit {
    pub(crate) fn verb(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Remove => "remove",
        }
    }
}

/// The name server that takes the updates.
pub(crate) struct Primary {
    address: SocketAddr,
    signer: TSigner,
    resolver: Resolver,
}

impl Primary {
    pub(crate) async fn new(node: &NodeContext, settings: &Rfc2136, key: Vec<u8>) -> Result<Self, String> {
        let algorithm = match settings.algorithm {
            model::TsigAlgorithm::Sha256 => TsigAlgorithm::HmacSha256,
            model::TsigAlgorithm::Sha384 => TsigAlgorithm::HmacSha384,
            model::TsigAlgorithm::Sha512 => TsigAlgorithm::HmacSha512,
        };
        let signer = TSigner::new(key, algorithm, absolute(&settings.key_name)?, FUDGE);
        let cluster = Arc::clone(&node.running.borrow().configured);
        Ok(Self {
            address: settings.server,
            signer: signer.map_err(|error| error.to_string())?,
            resolver: build_resolver(node, &cluster).await,
        })
    }

    /// Changes one value of a record, and keeps its others. The zone's name servers get `limit` for a new one.
    pub(crate) async fn edit(
        &self,
        edit: Edit,
        name: &str,
        value: &str,
        limit: Duration,
    ) -> Result<(), String> {
        let name = absolute(name)?;
        let zone = self.zone_of(&name).await?;
        let text =
            RData::TXT(TXT::try_new(std::iter::once(value.as_bytes())).map_err(|error| error.to_string())?);
        let record = Record::from_rdata(name.clone(), TTL, text);
        let records = RecordSet::from(record.clone());
        let update = match edit {
            Edit::Add => update_message::append(records, zone.clone(), false, false),
            Edit::Remove => update_message::delete_by_rdata(records, zone.clone(), false),
        };
        match self.send(update).await?.metadata.response_code {
            ResponseCode::NoError if edit == Edit::Remove => return Ok(()),
            ResponseCode::NoError => {}
            ResponseCode::Refused => return Err(format!("it does not permit the key this update of {zone}")),
            code => return Err(format!("it responds to the update of {zone} with \"{code}\"")),
        }
        // RFC 2136 section 3.4.2.2 lets the update succeed in that case.
        if !has(&self.query(&name, RecordType::TXT).await?, &record) {
            return Err("it has ignored the update, as it must if that name has a CNAME record".to_owned());
        }
        let servers = self.query(&zone, RecordType::NS).await?;
        let names = servers.answers.iter().filter_map(|answer| match &answer.data {
            RData::NS(server) => Some(&server.0),
            _ => None,
        });
        let waits = names.take(NAME_SERVERS_MAX).map(|name| self.wait_for(name, &servers, &record, limit));
        try_join_all(waits).await.map(drop)
    }

    /// The closest zone of the server that contains a name.
    async fn zone_of(&self, name: &Name) -> Result<Name, String> {
        let mut zone = name.clone();
        while !zone.is_root() {
            let response = self.query(&zone, RecordType::SOA).await?;
            if !response.metadata.authoritative {
                break;
            }
            if response.answers.iter().any(|it| it.record_type() == RecordType::SOA && it.name == zone) {
                return Ok(zone);
            }
            zone = zone.base_name();
        }
        Err("it has no zone with that name".to_owned())
    }

    /// Waits until one of the zone's name servers has the record. `glue` may have its addresses.
    async fn wait_for(
        &self,
        server: &Name,
        glue: &Message,
        record: &Record,
        limit: Duration,
    ) -> Result<(), String> {
        let addresses = self.addresses_of(server, glue).await;
        if addresses.contains(&self.address.ip()) {
            return Ok(());
        }
        let query = Query::query(record.name.clone(), RecordType::TXT);
        let began = Instant::now();
        let mut is_seen = false;
        loop {
            let queries = addresses.iter().map(|address| self.resolver.ask((*address, PORT).into(), &query));
            let mut responses: Vec<Message> = join_all(queries).await.into_iter().flatten().collect();
            responses.retain(|response| response.metadata.authoritative);
            is_seen |= !responses.is_empty();
            let has_record = !responses.is_empty() && responses.iter().all(|response| has(response, record));
            if has_record || (!is_seen && began.elapsed() >= UNSEEN_DELAY) {
                return Ok(());
            }
            if began.elapsed() >= limit {
                return Err(format!("{server} lacks the record after {limit:?}; check the zone's transfers"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn addresses_of(&self, server: &Name, glue: &Message) -> Vec<IpAddr> {
        let of_server = glue.additionals.iter().filter(|record| record.name == *server);
        let known: Vec<IpAddr> = of_server.filter_map(|record| record.data.ip_addr()).collect();
        if !known.is_empty() {
            return known;
        }
        let name = server.to_ascii();
        let found = self
            .resolver
            .resolve(name.trim_end_matches('.'), &ResolvedAddresses::default(), RESPONSE_TIMEOUT)
            .await;
        found.iter().flat_map(|found| &found.resolved).map(|entry| entry.address).collect()
    }

    async fn query(&self, name: &Name, kind: RecordType) -> Result<Message, String> {
        let mut request = Message::query();
        request.add_query(Query::query(name.clone(), kind));
        self.send(request).await
    }

    /// Signs a request, and verifies the signature of its response.
    async fn send(&self, mut request: Message) -> Result<Message, String> {
        let verifier =
            request.finalize(&self.signer, unix_s().cast_unsigned()).map_err(|error| error.to_string())?;
        let sent =
            timeout(RESPONSE_TIMEOUT, self.resolver.name_server(self.address).send_over_tcp(&request)).await;
        let bytes = sent.map_err(|_| format!("no response over TCP within {RESPONSE_TIMEOUT:?}"))?;
        let bytes = bytes.map_err(|error| format!("no response over TCP: {error}"))?;
        let response = Message::from_vec(&bytes).map_err(|_| "its response is malformed")?;
        let key = self.signer.signer_name();
        match response.signature().map(|signature| signature.data.error) {
            Some(None) => {}
            Some(Some(TsigError::BadKey)) => {
                return Err(format!("it has no key {key} with this algorithm (BADKEY)"));
            }
            Some(Some(TsigError::BadTime)) => {
                return Err("its clock differs from this node's (BADTIME)".to_owned());
            }
            Some(Some(_)) => return Err(format!("its key {key} has another secret (BADSIG)")),
            None => {
                return Err(format!("it responds with \"{}\", unsigned", response.metadata.response_code));
            }
        }
        if verifier.is_none_or(|mut verifier| verifier.verify(&bytes).is_err()) {
            return Err("its response has a wrong signature".to_owned());
        }
        Ok(response)
    }
}

fn absolute(name: &str) -> Result<Name, String> {
    Name::from_ascii(format!("{name}.")).map_err(|error| error.to_string())
}

fn has(response: &Message, record: &Record) -> bool {
    response.answers.iter().any(|answer| answer.name == record.name && answer.data == record.data)
}

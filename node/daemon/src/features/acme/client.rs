//! Carries out one step. Each starts from the account and the URL of the order alone, so any node can run any step.

mod dns;
mod problem;
mod x509;

use std::fmt::Display;
use std::sync::Arc;

use axum::http::StatusCode;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::NO_PAD;
use base64::engine::{DecodePaddingMode, GeneralPurpose};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use cygnet_config::model::{ExternalAccount, KeyType, SecretSource};
use cygnet_ha::consensus::Handle;
use cygnet_traffic::tls::KeptCertificates;
use instant_acme::{
    AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, ExternalAccountKey,
    Identifier, NewAccount, NewOrder,
};
use openssl::base64::{decode_block, encode_block};

use super::record::{Account, Challenge, ChallengeKind, Order, SealedKey, account_id};
use super::step::{Cause, OrderStatus, Rejection, Scope, Step, StepError, StepResult, Task};
use super::transport::Transport;
use crate::base::secrets::passwords;
use crate::base::task;
use crate::features::dns::update::Edit;
use crate::shared::context::NodeContext;

pub(super) use problem::printable;

#[derive(Clone)]
pub(super) struct Client {
    pub(super) node: Arc<NodeContext>,
    pub(super) kept: Arc<KeptCertificates>,
}

/// One step with its connection to the authority.
struct Session<'a> {
    client: &'a Client,
    task: &'a Task,
    transport: Transport,
}

/// An error of the library, which the last response explains, or one of our own.
enum AcmeFailure {
    Library(Error),
    Own(StepError),
}

impl From<Error> for AcmeFailure {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

impl From<StepError> for AcmeFailure {
    fn from(error: StepError) -> Self {
        Self::Own(error)
    }
}

impl Client {
    pub(super) async fn run(&self, task: &Task) -> Result<StepResult, StepError> {
        let session = Session { client: self, task, transport: Transport::new(task.authority.tls.clone()) };
        let error = match session.run().await {
            Ok(outcome) => return Ok(outcome),
            Err(AcmeFailure::Library(error)) => session.classify(&error).await,
            Err(AcmeFailure::Own(error)) => error,
        };
        Err(StepError { reason: printable(&error.reason), ..error })
    }
}

impl Session<'_> {
    async fn run(&self) -> Result<StepResult, AcmeFailure> {
        match &self.task.step {
            Step::Register => self.register().await.map(StepResult::Registered),
            Step::PlaceOrder { key_type, replaces } => self.place_order(*key_type, replaces.as_deref()).await,
            Step::ReadOrder(order) => self.read_order(order).await,
            Step::AddDnsRecords(order) => Ok(self.edit_dns(Edit::Add, &order.dns_challenges()).await?),
            Step::RemoveDnsRecords(challenges) => Ok(self.edit_dns(Edit::Remove, challenges).await?),
            Step::Validate(order) => self.validate(order).await,
            Step::Finalize(order) => {
                let request = x509::signing_request(&self.key(order)?, &self.names()).map_err(refused)?;
                self.order(order).await?.finalize_csr(&request).await?;
                Ok(StepResult::Done)
            }
            Step::Download(order) => {
                let pem = self.order(order).await?.certificate().await?.unwrap_or_default();
                // The error may be this node's clock, so the order stays open.
                let chain = x509::check_chain(&pem, &self.key(order)?, &self.names());
                Ok(StepResult::Downloaded(
                    chain.map_err(|reason| StepError::new(Cause::Unavailable, reason))?,
                ))
            }
            Step::QueryWindow(id) => {
                let (info, retry_after) =
                    self.account().await?.renewal_info(&certificate_identifier(id)).await?;
                let window = info.suggested_window;
                Ok(StepResult::Window {
                    start: window.start.unix_timestamp(),
                    end: window.end.unix_timestamp(),
                    retry_after,
                })
            }
        }
    }

    async fn register(&self) -> Result<Account, AcmeFailure> {
        let authority = &self.task.authority;
        let email = authority.email.clone();
        if let Some(known) = &self.task.account {
            self.update_contact().await?;
            return Ok(Account { email, ..known.clone() });
        }
        let contact = self.contact();
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let (eab, kept) = (authority.eab.clone(), Arc::clone(&self.client.kept));
        let read = task::spawn_blocking(move || eab.map(|eab| external_key(&eab, &kept)).transpose());
        let external = read.await.map_err(refused)?.map_err(refused)?;
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let builder = instant_acme::Account::builder_with_http(Box::new(self.transport.clone()));
        let (account, credentials) =
            builder.create(&new, authority.directory.clone(), external.as_ref()).await?;
        let credentials =
            self.seal(&account_id(authority), &serde_json::to_vec(&credentials).map_err(refused)?)?;
        Ok(Account { url: account.id().to_owned(), credentials, email, is_gone: false })
    }

    fn contact(&self) -> Option<String> {
        self.task.authority.contact().map(|email| format!("mailto:{email}"))
    }

    async fn update_contact(&self) -> Result<(), AcmeFailure> {
        let contact = self.contact();
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        Ok(self.account().await?.update_contacts(&contact).await?)
    }

    /// Whether the authority refuses the account itself. Each one words that differently, so this tries to use it.
    async fn is_account_refused(&self) -> bool {
        let Err(AcmeFailure::Library(Error::Api(problem))) = self.update_contact().await else {
            return false;
        };
        matches!(problem::kind(&problem), "unauthorized" | "accountDoesNotExist")
    }

    /// The names to order. Let's Encrypt refuses one that a wildcard of the same order covers.
    fn names(&self) -> Vec<String> {
        let names = &self.task.names;
        let is_covered = |name: &String| {
            let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
            wildcard.is_some_and(|wildcard| wildcard != *name && names.contains(&wildcard))
        };
        names.iter().filter(|name| !is_covered(name)).cloned().collect()
    }

    async fn place_order(
        &self,
        key_type: KeyType,
        replaces: Option<&str>,
    ) -> Result<StepResult, AcmeFailure> {
        let (Task { id, authority, .. }, names) = (self.task, self.names());
        let objections = names.iter().filter_map(|name| Some((name.clone(), authority.objection(name)?)));
        let (named, reasons): (Vec<String>, Vec<String>) = objections.unzip();
        if !named.is_empty() {
            return Err(StepError { scope: Scope::Names(named), ..refused(reasons.join("; ")) }.into());
        }
        let key =
            task::spawn_blocking(move || x509::new_key(key_type)).await.map_err(refused)?.map_err(refused)?;
        let key = self.seal(id, &key)?;
        let identifier =
            |name: &String| name.parse().map_or_else(|_| Identifier::Dns(name.clone()), Identifier::Ip);
        let identifiers: Vec<Identifier> = names.iter().map(identifier).collect();
        let mut new = NewOrder::new(&identifiers);
        if let Some(profile) = &authority.profile {
            new = new.profile(profile);
        }
        if let Some(id) = replaces {
            new = new.replaces(certificate_identifier(id));
        }
        let account = self.account().await?;
        let mut order = account.new_order(&new).await?;
        let (url, mut offers) = (order.url().to_owned(), Vec::new());
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await.transpose()? {
            let name = authorization.identifier().to_string().to_ascii_lowercase();
            // The name becomes an argument of the DNS command.
            if !names.contains(&name) || offers.len() == names.len() {
                return Err(refused(format!("the order has an unexpected authorization for {name}")).into());
            }
            let offer = |challenge: &instant_acme::Challenge| {
                let key_authorization = format!("{}.{}", challenge.token, account.key_thumbprint());
                Some(Challenge {
                    kind: kind_of(&challenge.r#type)?,
                    name: name.clone(),
                    token: challenge.token.clone(),
                    key_authorization,
                })
            };
            if authorization.status == AuthorizationStatus::Pending {
                offers.push(authorization.challenges.iter().filter_map(offer).collect());
            }
        }
        Ok(StepResult::Placed { url, key, offers })
    }

    async fn read_order(&self, order: &Order) -> Result<StepResult, AcmeFailure> {
        let mut order = self.order(order).await?;
        let retry_after = self.transport.last_response().retry_after;
        let status = order.state().status;
        let status = match status {
            instant_acme::OrderStatus::Pending => {
                let validations = Validations::of(&mut order).await?;
                validations.failure().unwrap_or(OrderStatus::Pending(validations.undecided))
            }
            instant_acme::OrderStatus::Ready => OrderStatus::Ready,
            instant_acme::OrderStatus::Processing => OrderStatus::Processing,
            instant_acme::OrderStatus::Valid => OrderStatus::Valid,
            // The failed challenges say more than the order. Those of an expired order may be gone.
            instant_acme::OrderStatus::Invalid => {
                let failure = Validations::of(&mut order).await.ok().and_then(|it| it.failure());
                failure.unwrap_or_else(|| {
                    OrderStatus::Invalid(match &order.state().error {
                        Some(error) => Rejection {
                            reason: printable(&problem::describe(error)),
                            scope: problem::scope(error, &self.names()),
                        },
                        None => Rejection {
                            reason: "the order is invalid, or has expired".to_owned(),
                            scope: Scope::General,
                        },
                    })
                })
            }
        };
        Ok(StepResult::Status(status, retry_after))
    }

    async fn validate(&self, order: &Order) -> Result<StepResult, AcmeFailure> {
        let mut open = self.order(order).await?;
        let mut authorizations = open.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let is_ours = |offered: &&instant_acme::Challenge| {
                let is_same =
                    |it: &Challenge| it.token == offered.token && Some(it.kind) == kind_of(&offered.r#type);
                offered.status == ChallengeStatus::Pending && order.challenges.iter().any(is_same)
            };
            let kind =
                authorization.challenges.iter().find(is_ours).map(|challenge| challenge.r#type.clone());
            let kind = kind.filter(|_| authorization.status == AuthorizationStatus::Pending);
            if let Some(mut challenge) = kind.and_then(|kind| authorization.challenge(kind)) {
                match challenge.set_ready().await {
                    // step-ca responds with the failed challenge. The next read of the order finds it.
                    Err(Error::Api(_))
                        if self.transport.last_response().status.is_some_and(|it| it.is_success()) => {}
                    result => result?,
                }
            }
        }
        Ok(StepResult::Done)
    }

    async fn account(&self) -> Result<instant_acme::Account, AcmeFailure> {
        let account = self.task.account.as_ref().ok_or_else(|| refused("there is no account"))?;
        let credentials =
            open(&self.client.node.log, &account_id(&self.task.authority), &account.credentials)?;
        let builder = instant_acme::Account::builder_with_http(Box::new(self.transport.clone()));
        Ok(builder.from_credentials(serde_json::from_slice(&credentials).map_err(refused)?).await?)
    }

    async fn order(&self, order: &Order) -> Result<instant_acme::Order, AcmeFailure> {
        Ok(self.account().await?.order(order.url.clone()).await?)
    }

    fn key(&self, order: &Order) -> Result<Vec<u8>, StepError> {
        open(&self.client.node.log, &self.task.id, &order.key)
    }

    fn seal(&self, id: &str, secret: &[u8]) -> Result<SealedKey, StepError> {
        self.client.node.log.seal_acme(id, secret).map(|sealed| encode_block(&sealed)).map_err(refused)
    }

    async fn classify(&self, error: &Error) -> StepError {
        let last = self.transport.last_response();
        let failed = last.status.filter(|status| !status.is_success());
        let (problem, reason) = match (error, failed) {
            (_, Some(status)) => match problem::of_body(&last.body) {
                (None, text) if text.is_empty() => (None, format!("the response has status {status}")),
                (None, text) => (None, format!("the response has status {status}: {text}")),
                described => described,
            },
            (Error::Api(problem), None) => (Some(problem.clone()), problem::describe(problem)),
            (Error::Json(error), None) => {
                (None, format!("the response is not that of an ACME server: {error}"))
            }
            (error, None) => (None, error.to_string()),
        };
        let is_down = last.status.is_none_or(|status| status.is_server_error());
        let has_names = !is_down && matches!(self.task.step, Step::PlaceOrder { .. } | Step::Finalize(_));
        let scope = problem.as_ref().filter(|_| has_names).map(|it| problem::scope(it, &self.names()));
        let scope = scope.unwrap_or(Scope::General);
        let kind = problem.as_ref().map_or("", problem::kind);
        let is_overloaded = last.status == Some(StatusCode::TOO_MANY_REQUESTS) && scope == Scope::General;
        let cause =
            if kind == "accountDoesNotExist" || (kind == "unauthorized" && self.is_account_refused().await) {
                Cause::AccountGone
            } else if kind == "badNonce" || is_down || is_overloaded {
                Cause::Unavailable
            } else {
                Cause::Refused
            };
        StepError { cause, reason, scope, retry_after: failed.and(last.retry_after) }
    }
}

/// The names of an order that the authority has not validated.
#[derive(Default)]
struct Validations {
    /// Each with the authority's reason.
    failed: Vec<(String, String)>,
    undecided: Vec<String>,
}

impl Validations {
    async fn of(order: &mut instant_acme::Order) -> Result<Self, Error> {
        let (mut found, mut authorizations) = (Self::default(), order.authorizations());
        while let Some(authorization) = authorizations.next().await.transpose()? {
            let name = authorization.identifier().to_string().to_ascii_lowercase();
            // The authority retries a challenge that is still being processed.
            let mut ended =
                authorization.challenges.iter().filter(|it| it.status != ChallengeStatus::Processing);
            match (authorization.status, ended.find_map(|challenge| challenge.error.as_ref())) {
                (AuthorizationStatus::Valid, _) => {}
                (_, Some(error)) => found.failed.push((name, problem::describe(error))),
                (AuthorizationStatus::Invalid, None) => {
                    found.failed.push((name, "the validation has failed".to_owned()));
                }
                (AuthorizationStatus::Pending, None) => found.undecided.push(name),
                (_, None) => {}
            }
        }
        Ok(found)
    }

    fn failure(&self) -> Option<OrderStatus> {
        let reasons: Vec<String> = self.failed.iter().map(|(name, why)| format!("{name}: {why}")).collect();
        let scope = Scope::Names(self.failed.iter().map(|(name, _)| name.clone()).collect());
        let rejection = Rejection { reason: printable(&reasons.join("; ")), scope };
        let status = if self.undecided.is_empty() { OrderStatus::Invalid } else { OrderStatus::Failing };
        (!self.failed.is_empty()).then(|| status(rejection))
    }
}

/// Decrypts a key of the record `id`.
pub(super) fn open(log: &Handle, id: &str, sealed: &SealedKey) -> Result<Vec<u8>, StepError> {
    decode_block(sealed).ok().and_then(|sealed| log.open_acme(id, &sealed)).ok_or_else(|| {
        refused("this node cannot decrypt its key: authority.key in the state directory is missing, or not the cluster's")
    })
}

/// Reads the key of an external account. Blocks on its file.
fn external_key(eab: &ExternalAccount, kept: &KeptCertificates) -> Result<ExternalAccountKey, String> {
    Ok(ExternalAccountKey::new(eab.id.clone(), &mac_key(&eab.key, kept)?))
}

/// Reads the key of an external account or of a name server. Blocks on its file.
pub(super) fn mac_key(source: &SecretSource, kept: &KeptCertificates) -> Result<Vec<u8>, String> {
    let stored = kept.watch().borrow().clone();
    let secret = passwords::read(source, &stored)?;
    decode_mac_key(secret.as_bytes()).ok_or_else(|| format!("{source} is not a key in base64 or base64url"))
}

/// Some CAs pad the key, or give it in the standard alphabet.
fn decode_mac_key(text: &[u8]) -> Option<Vec<u8>> {
    let config =
        NO_PAD.with_decode_padding_mode(DecodePaddingMode::Indifferent).with_decode_allow_trailing_bits(true);
    [URL_SAFE, STANDARD]
        .iter()
        .find_map(|alphabet| GeneralPurpose::new(alphabet, config).decode(text.trim_ascii()).ok())
}

fn kind_of(challenge: &ChallengeType) -> Option<ChallengeKind> {
    match challenge {
        ChallengeType::TlsAlpn01 => Some(ChallengeKind::TlsAlpn),
        ChallengeType::Http01 => Some(ChallengeKind::Http),
        ChallengeType::Dns01 => Some(ChallengeKind::Dns),
        _ => None,
    }
}

fn certificate_identifier(id: &str) -> CertificateIdentifier<'_> {
    let (key, serial) = id.split_once('.').unwrap_or_default();
    CertificateIdentifier { authority_key_identifier: key.into(), serial: serial.into() }
}

fn base64url(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

fn refused(reason: impl Display) -> StepError {
    StepError::new(Cause::Refused, reason.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_mac_key_is_read_in_both_alphabets_with_or_without_padding() {
        for text in ["-_8", "-_8=", "+/8=", " +/8 "] {
            assert_eq!(super::decode_mac_key(text.as_bytes()), Some(vec![0xfb, 0xff]), "{text}");
        }
        assert_eq!(super::decode_mac_key(b"not a key"), None);
    }
}

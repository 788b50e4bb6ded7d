//! Judges the authorities that verify peers: their dates, and those of their revocation lists.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_config::model::SharedFile;
use openssl::error::ErrorStack;

use super::authorities::Authorities;
use super::expiry::{Lifetime, Stage};
use super::flaws::{Flaw, FlawKind, Review};
use super::revocations::{ListIssuer, in_force};
use super::session::subject;

const RENEW_AUTHORITY: &str = "add its renewed certificate, or remove it if it is no longer used";

fn renew_list(file: &str) -> &'static str {
    if SharedFile::versions_of(Path::new(file)).is_some() {
        "have the CA issue a new list, put it into the source of that shared file, and apply the configuration"
    } else {
        "have the CA issue a new list, and put it into that file on each node"
    }
}

/// The peers whose certificates are verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Peers {
    /// Clients that need a certificate.
    AllClients,
    /// Those clients that send one.
    SomeClients,
    Servers,
}

/// The facts about a set of authorities that decide whether any certificate can pass.
pub(super) struct Trust {
    peers: Peers,
    /// The file or directory of the authorities.
    source: String,
    /// The file of the revocation lists.
    lists: Option<String>,
    ignored_list: Option<String>,
    /// By subject; `None` if not all of them are known.
    issuers: Option<BTreeMap<String, Issuer>>,
}

/// The certificate of an authority that expires last.
struct Issuer {
    is_root: bool,
    lifetime: Lifetime,
    /// The newest first.
    lists: Vec<Lifetime>,
}

impl Trust {
    pub(super) fn of(authorities: &Authorities, peers: Peers) -> Result<Self, ErrorStack> {
        let (all, revocations) = (authorities.all(), authorities.revocations.as_ref());
        let mut issuers = Vec::new();
        for certificate in all.iter().flatten() {
            let name = certificate.subject_name();
            let issuer = Issuer {
                is_root: name.try_cmp(certificate.issuer_name())?.is_eq(),
                lifetime: Lifetime::of_one(certificate)?,
                lists: match revocations {
                    Some(lists) => lists.lifetimes(ListIssuer::Trusted(certificate))?,
                    None => Vec::new(),
                },
            };
            issuers.push((subject(name), issuer));
        }
        // Of equal subjects, the map keeps the last.
        issuers.sort_by_key(|(_, issuer)| (issuer.is_root, !issuer.lists.is_empty(), issuer.lifetime.ends));
        let source = authorities.file.as_ref().or(authorities.directory.as_ref());
        Ok(Self {
            peers,
            source: source.map(|path| path.display().to_string()).unwrap_or_default(),
            lists: revocations.map(|lists| lists.path.display().to_string()),
            ignored_list: authorities.ignored_list.as_ref().map(|path| path.display().to_string()),
            issuers: all.map(|_| issuers.into_iter().collect()),
        })
    }

    /// Adds what is wrong at `now`, or soon will be.
    pub(super) fn review(&self, now: i64, review: &mut Review) {
        let (source, peers) = (&self.source, self.peers.noun());
        if let Some(file) = &self.ignored_list {
            let key = if self.peers == Peers::Servers { "revocations" } else { "client_revocations" };
            let what = format!("the revocation list in {file} is ignored, so revoked {peers} are accepted");
            review.note(what, &format!("name it in `{key}`"));
        }
        let Some(issuers) = &self.issuers else { return };
        let roots = || issuers.values().filter(|issuer| issuer.is_root);
        let Some(last_end) = roots().map(|root| root.lifetime.ends).max() else {
            let what = format!("{source} has no root CA, so the certificates of all {peers} are refused");
            let remedy = "add the root above its intermediate CAs";
            // Without `client_required`, the file may only be meant to complete our own chain.
            return match self.peers {
                Peers::SomeClients => review.note(what, remedy),
                _ => review.add(self.flaw(source, true, what, remedy)),
            };
        };
        let valid_roots = roots().filter(|root| root.lifetime.ends >= now).count();
        for (name, issuer) in issuers {
            let authority = format!("the CA {name} in {source}");
            if issuer.is_root && issuer.lifetime.ends == last_end {
                let deadline =
                    Deadline { what: authority, file: source, remedy: RENEW_AUTHORITY, affects_all: true };
                self.review_deadline(&deadline, issuer.lifetime, now, review);
            } else if self.peers != Peers::Servers && issuer.lifetime.stage(now) > Stage::Good {
                // Whether any client still depends on this CA is unknown.
                review.note(format!("{authority} {}", expiry(issuer.lifetime, now)), RENEW_AUTHORITY);
            }
            let Some(file) = &self.lists else { continue };
            let affects_all = issuer.is_root && valid_roots == 1;
            let expired = issuer.lists.iter().copied().find(|list| list.ends < now);
            match in_force(&issuer.lists, now).or(expired) {
                _ if issuer.lifetime.ends < now => {}
                Some(list) => {
                    let what = format!("the revocation list of {name} in {file}");
                    self.review_deadline(
                        &Deadline { what, file, remedy: renew_list(file), affects_all },
                        list,
                        now,
                        review,
                    );
                }
                None => {
                    let what =
                        format!("{file} has no valid revocation list of {name}, so its {peers} are refused");
                    review.add(self.flaw(file, affects_all, what, renew_list(file)));
                }
            }
        }
    }

    fn review_deadline(&self, deadline: &Deadline<'_>, lifetime: Lifetime, now: i64, review: &mut Review) {
        let Deadline { what, file, remedy, affects_all } = deadline;
        let text =
            |verb| format!("{what} {}, so its {} {verb} refused", expiry(lifetime, now), self.peers.noun());
        match lifetime.stage(now) {
            Stage::Good => {}
            Stage::Soon => review.note(text("will be"), remedy),
            Stage::Urgent => {
                review.deadlines.push(lifetime.ends);
                review.add(self.flaw(file, false, text("will be"), remedy));
            }
            Stage::Ended => review.add(self.flaw(file, *affects_all, text("are"), remedy)),
        }
    }

    /// `affects_all`: no certificate passes. That stops the service only if each of its clients needs one.
    fn flaw(&self, file: &str, affects_all: bool, what: String, remedy: &str) -> Flaw {
        let kind = if affects_all && self.peers == Peers::AllClients {
            FlawKind::Refused
        } else {
            FlawKind::Doubtful
        };
        Flaw { kind, file: file.to_owned(), names: Vec::new(), what, remedy: remedy.to_owned() }
    }
}

/// Something at whose expiry peers are refused.
struct Deadline<'a> {
    what: String,
    file: &'a str,
    remedy: &'static str,
    affects_all: bool,
}

impl Peers {
    fn noun(self) -> &'static str {
        if self == Self::Servers { "servers" } else { "clients" }
    }
}

pub(super) fn expiry(lifetime: Lifetime, now: i64) -> String {
    match lifetime.ends.saturating_sub(now).div_euclid(3600) {
        ..0 => "has expired".to_owned(),
        hours @ 0..48 => format!("expires within {} h", hours + 1),
        hours => format!("expires in {} days", hours / 24),
    }
}

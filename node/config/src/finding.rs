//! What a test of a change has found. `docs/reference/findings.md` has a row for each [`Cause`].

use std::collections::HashSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::document::locate::locate_all;
use crate::text::problem::{CLUSTER_FILE, Problem};

/// What a finding means for the change, from the mildest to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// It is shown before the question.
    Fact,
    /// The operator may want it, so it is refused unless `--force` is given.
    Harm,
    /// Nobody wants it, so it is refused.
    Mistake,
}

/// What was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    // What the files alone prove.
    /// Clients can download a private key or a password file.
    ServedSecret,
    /// A password file or a list is empty.
    EmptyFile,
    /// A file of CAs has a revocation list, which is not read from there.
    IgnoredRevocations,
    /// An access list looks like an allow list, and admits all clients that it does not name.
    OpenAccessList,
    /// An entry of an access list admits the clients that a later one denies.
    OverruledDenial,
    /// A rule or policy looks like a restriction, and keeps nobody out.
    VoidRestriction,
    /// A rule takes requests from a later route or rate, and was not written for that.
    DivertedRequests,
    /// A link can extend the host of a redirect.
    OpenRedirect,
    /// A value has the syntax of another proxy.
    ForeignSyntax,
    /// A script never runs, or the check of its servers cannot pass.
    UnusableScript,
    /// A setting of PHP reaches the requests of other rules.
    LastingPhpSetting,
    /// The services of one `cookie_scope` cannot follow each other's cookies.
    SplitCookieScope,
    /// A hook is about a virtual address or a service that does not exist.
    UnknownSubject,
    /// An address that is probably a typo.
    MistypedAddress,
    /// A link names the whole host of a redirect.
    RedirectToAnyHost,
    /// A setting has no effect, or not for all its requests.
    NoEffect,
    /// A value looks like a pattern or a variable, outside of a restriction.
    LiteralText,
    /// One client can get different servers.
    SplitClients,
    /// A listener cannot fail over, or competes with outgoing connections.
    FragileListener,
    /// The page or a secret is less protected than it could be.
    Exposure,
    /// Clients that use TLS would use it within TLS.
    NestedTls,
    /// The order of a certificate will fail, or give one that no client trusts.
    DoubtfulOrder,

    // What the sources of the files show.
    /// A copy of a file has missed someone else's change.
    OutdatedCopy,
    /// An earlier content of a shared file lets a removed user or a blocked client back in.
    RestoredAccess,
    /// The automatic rollback of a trial would do that, or undo a revocation.
    TrialRestoresAccess,

    // What a comparison with the running version, or a test on the nodes shows.
    /// A node cannot run the file, for example because it lacks a certificate or an interface.
    CannotRun,
    /// The file keeps none of the former sites and services, and clients lose a name or a port.
    KeepsNoService,
    /// The change removes more than half of the virtual addresses, services or servers, and more than one.
    RemovesMost,
    /// A new first name renames a site, which ends its drains and cookies.
    RenamesSite,
    /// A drained server would get clients under a new name.
    EndsDrain,
    /// Direct server return is turned on or off, which resets open connections.
    ResetsConnections,
    /// Another CA would replace the certificates in use.
    OtherAuthority,
    /// Another program has a new port on one of the nodes.
    PortInUse,
    /// A node may not open a new port.
    PortNotAllowed,
    /// Another machine has a new virtual address.
    AddressInUse,
    /// A node advertises from an address that `peers` lacks.
    PeerMissing,
    /// Clients would refuse the new certificate of a name, and accept the present one.
    CertificateRefused,
    /// A service that works would be left without a working server, or with only a backup.
    NoServerLeft,
    /// A new check fails on a server that works now.
    CheckTakesOutServer,
    /// A database lets a new check log in without a password, and so every client.
    OpenLogin,
    /// A member with an older release does not respond, so it cannot judge the change.
    OlderMemberSilent,
    /// Clients lose a host name, a port or a virtual address.
    ClientsLose,
    /// Many recent clients would be refused.
    ShutsOutClients,
    /// Connections to a virtual address can break, as when its election restarts.
    InterruptsAddress,
    /// A route overrides a node's route to the members, the servers or `peers`.
    RouteDiverts,
    /// A certificate has a flaw that costs no present client, as that of a new site.
    CertificateFlaw,
    /// A check fails on a server that is new or down, or on the program of a `[vip.check]`.
    CheckFails,
    /// A server that returns to the file is still drained.
    StillDrained,
    /// Password hashes are stored unencrypted, because of `insecure = true`.
    UnencryptedHashes,
    /// Local files take the place of shared ones.
    NoLongerShared,
    /// A rollback keeps a newer revocation list.
    KeepsRevocations,
    /// A node was not reached, or a test could not run.
    NotTested,

    /// A cause of a newer release. Its finding states its kind.
    #[serde(other)]
    Other,
}

impl Cause {
    /// The kind of a finding that is new with a change.
    #[must_use]
    pub fn kind(self) -> Kind {
        use Kind::{Harm, Mistake};
        match self {
            // What the files alone prove.
            Self::ServedSecret
            | Self::EmptyFile
            | Self::IgnoredRevocations
            | Self::OpenAccessList
            | Self::OverruledDenial
            | Self::VoidRestriction
            | Self::DivertedRequests
            | Self::OpenRedirect
            | Self::ForeignSyntax
            | Self::UnusableScript
            | Self::LastingPhpSetting
            | Self::SplitCookieScope
            | Self::UnknownSubject
            | Self::MistypedAddress => Mistake,
            Self::RedirectToAnyHost => Harm,
            Self::NoEffect
            | Self::LiteralText
            | Self::SplitClients
            | Self::FragileListener
            | Self::Exposure
            | Self::NestedTls
            | Self::DoubtfulOrder => Kind::Fact,

            // What the sources of the files show.
            Self::OutdatedCopy => Mistake,
            Self::RestoredAccess | Self::TrialRestoresAccess => Harm,

            // What a comparison with the running version, or a test on the nodes shows.
            Self::CannotRun => Mistake,
            Self::KeepsNoService
            | Self::RemovesMost
            | Self::RenamesSite
            | Self::EndsDrain
            | Self::ResetsConnections
            | Self::OtherAuthority
            | Self::PortInUse
            | Self::PortNotAllowed
            | Self::AddressInUse
            | Self::PeerMissing
            | Self::CertificateRefused
            | Self::NoServerLeft
            | Self::CheckTakesOutServer
            | Self::OpenLogin
            | Self::OlderMemberSilent
            | Self::Other => Harm,
            Self::ClientsLose
            | Self::ShutsOutClients
            | Self::InterruptsAddress
            | Self::RouteDiverts
            | Self::CertificateFlaw
            | Self::CheckFails
            | Self::StillDrained
            | Self::UnencryptedHashes
            | Self::NoLongerShared
            | Self::KeepsRevocations
            | Self::NotTested => Kind::Fact,
        }
    }
}

/// One result of a test. Decisions read `kind`, `cause`, `subject` and `node`; the rest is for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// That of the cause, unless the running version has the same finding.
    pub kind: Kind,
    /// The row in the manual's table.
    pub cause: Cause,
    /// What the finding is about, in a form that an unrelated edit does not change.
    pub subject: String,
    /// The node on which it was found, unless it holds for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The place, the cause in words, and the remedy.
    #[serde(flatten)]
    pub problem: Problem,
}

impl Finding {
    /// A finding about the key of `problem`.
    #[must_use]
    pub fn new(cause: Cause, problem: Problem) -> Self {
        Self { kind: cause.kind(), cause, subject: problem.key.clone(), node: None, problem }
    }

    /// A finding that belongs to no line of the cluster file.
    #[must_use]
    pub fn general(cause: Cause, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(cause, Problem::new("", "", what, remedy))
    }

    /// Replaces the subject. A key will not do if it has a position in a list, or if it can have several findings of one cause.
    #[must_use]
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Names the node on which it was found.
    #[must_use]
    pub fn on(self, node: impl Into<String>) -> Self {
        Self { node: Some(node.into()), ..self }
    }

    fn identity(&self) -> (Cause, &str, Option<&str>) {
        (self.cause, &self.subject, self.node.as_deref())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { file, line, column, key, what, remedy, .. } = &self.problem;
        if *line > 0 {
            write!(out, "{file}:{line}:{column}: ")?;
        }
        if !key.is_empty() {
            write!(out, "{key}: ")?;
        }
        write!(out, "{what}")?;
        if remedy.is_empty() { Ok(()) } else { write!(out, "; {remedy}") }
    }
}

/// Judges the findings of a `new` version by those that the same tests have for the `running` one.
///
/// Only what a change makes worse can stop it. So a flaw that runs already becomes a fact, and a known fact is dropped.
#[must_use]
pub fn worsened(new: Vec<Finding>, running: &[Finding]) -> Vec<Finding> {
    let known: HashSet<_> = running.iter().map(Finding::identity).collect();
    let judge = |finding: Finding| match finding.kind {
        _ if !known.contains(&finding.identity()) => Some(finding),
        Kind::Fact => None,
        Kind::Harm | Kind::Mistake => Some(Finding { kind: Kind::Fact, ..finding }),
    };
    new.into_iter().filter_map(judge).collect()
}

/// Gives the findings about keys their lines in the `text` of the cluster `file`.
pub fn locate_findings(findings: &mut [Finding], file: &str, text: &str) {
    let mut problems: Vec<Problem> = findings.iter().map(|finding| finding.problem.clone()).collect();
    locate_all(&mut problems, CLUSTER_FILE, file, text);
    for (finding, problem) in findings.iter_mut().zip(problems) {
        finding.problem = problem;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_each_cause_with_its_kind() {
        let mut documented = HashSet::new();
        for row in
            include_str!("../../../docs/reference/findings.md").lines().filter(|it| it.ends_with("` |"))
        {
            let cells: Vec<&str> = row.rsplit('|').map(|cell| cell.trim().trim_matches('`')).collect();
            let cause: Cause = serde_json::from_value(cells[1].into()).unwrap();
            assert_eq!(serde_json::to_value(cause.kind()).unwrap(), cells[2], "{row}");
            assert_ne!(cause, Cause::Other, "{row}");
            documented.insert(cause as usize);
        }
        assert_eq!(documented.len(), Cause::Other as usize, "a cause has no row");
    }

    #[test]
    fn a_flaw_that_runs_already_stops_no_change() {
        let port = |subject: &str| Finding::general(Cause::PortInUse, "in use", "").about(subject);
        let fact = Finding::general(Cause::ClientsLose, "a name ends", "");
        let judged = worsened(vec![port("80"), port("443"), fact.clone()], &[port("80"), fact]);
        let kinds: Vec<Kind> = judged.iter().map(|finding| finding.kind).collect();
        assert_eq!(kinds, [Kind::Fact, Kind::Harm]);
    }
}

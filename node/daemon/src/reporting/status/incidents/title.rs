//! The title of an incident, from its kind and its subjects.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;

use crate::types::findings::PAGE_SUBJECT;

/// The verb of a title, with its complement.
enum Predicate {
    Is(&'static str),
    Has(&'static str),
}

/// `service db has several primaries`. The subjects start with the same noun, such as `service`.
pub(super) fn compose(kind: &str, subjects: &[String]) -> String {
    let noun = subjects.first().and_then(|subject| subject.split(' ').next()).unwrap_or_default();
    let names = names(subjects);
    let is_plural = names.len() > 1;
    let subject = match (noun, is_plural) {
        ("config", _) => "the configuration".to_owned(),
        _ if names.is_empty() => format!("the {noun}"),
        ("vip", false) => format!("address {}", FirstNames(&names)),
        ("vip", true) => format!("addresses {}", FirstNames(&names)),
        (_, false) => format!("{noun} {}", FirstNames(&names)),
        (_, true) => format!("{noun}s {}", FirstNames(&names)),
    };
    let kind = Kind::from_word(kind).filter(|kind| *kind != Kind::CannotServe || noun != PAGE_SUBJECT);
    match (kind.map_or(Predicate::Has("a problem"), predicate), is_plural) {
        (Predicate::Is(state), false) => format!("{subject} is {state}"),
        (Predicate::Is(state), true) => format!("{subject} are {state}"),
        (Predicate::Has(problem), false) => format!("{subject} has {problem}"),
        (Predicate::Has(problem), true) => format!("{subject} have {problem}"),
    }
}

fn names(subjects: &[String]) -> Vec<&str> {
    subjects.iter().filter_map(|subject| Some(subject.split_once(' ')?.1)).collect()
}

fn predicate(kind: Kind) -> Predicate {
    use Predicate::{Has, Is};
    match kind {
        Kind::NoServer => Has("no usable server"),
        Kind::ServiceDown => Is("unavailable"),
        Kind::RequestsFail => Is("not serving clients"),
        Kind::ConnectionLimit => Is("at the connection limit"),
        Kind::NodeFault => Has("a fault"),
        Kind::NodeImpaired => Is("impaired"),
        Kind::TwoPrimaries => Has("more than one primary"),
        Kind::DeposedPrimary => Has("only a deposed primary"),
        Kind::QueueFull => Is("full and refusing clients"),
        Kind::CannotConnect => Is("unable to open connections"),
        Kind::NodeLost => Is("unreachable"),
        Kind::NoHolder => Has("no holder"),
        Kind::RouteLost => Is("unknown to the routers"),
        Kind::TwoHolders => Has("more than one holder"),
        Kind::AddressConflict => Is("in use on another machine"),
        Kind::FailingHook => Is("failing"),
        Kind::LogUnwritable => Is("not writable"),
        Kind::RenewalFailed => Has("a failed certificate order"),
        Kind::ServerFailed => Has("failed servers"),
        Kind::ServerErrors => Has("failing clients or a failing test"),
        Kind::CannotServe => Is("not served by every node"),
        Kind::ClientsStalled => Has("clients that cannot connect"),
        Kind::CannotHold => Is("unable to hold its addresses"),
        Kind::NameUnresolved => Is("not resolving"),
        Kind::LinkLost => Has("lost a link"),
        Kind::LogStopped => Has("stopped following the cluster"),
        Kind::TableFull => Is("running out of room for connections"),
        Kind::SpreadImpaired => Is("not reaching every node"),
        Kind::NoQuorum => Has("no quorum"),
        Kind::NoStandby => Has("no standby"),
        Kind::NotReady => Is("not ready"),
        Kind::VipDown => Is("down on this node"),
        Kind::AddressMisplaced => Has("an addressing problem"),
        Kind::ForeignRouter => Is("shared with another router"),
        Kind::RouteUnused => Has("a route that brings no packets"),
        Kind::PathUnverified => Is("dropping probes"),
        Kind::Http3Impaired => Has("a fault of HTTP/3"),
        Kind::NoConfig => Is("missing"),
        Kind::ConfigOnTrial => Is("waiting for confirmation"),
        Kind::ConfigUnapplied => Has("changes that are not applied"),
        Kind::ConfigBehind => Has("an outdated configuration"),
        Kind::StateConflict => Has("conflicting state"),
        Kind::CertificateExpiry => Has("a certificate to renew"),
        Kind::CertificateMissing => Has("no certificate yet"),
        Kind::CertificateUnusable => Has("an unusable certificate file"),
        Kind::CertificatesDiffer => Has("different certificates on the nodes"),
        Kind::FilesDiffer => Has("different files on the nodes"),
        Kind::TicketKeyOld => Has("an old session ticket key"),
        Kind::CountriesUnusable => Has("an unusable country database"),
        Kind::FirewallBlocks => Has("a firewall that blocks forwarding"),
        Kind::ConnectionsUnsynced => Is("missing copies of connections"),
        Kind::ClockSkew => Has("a clock that differs"),
        Kind::MachineDrained => Is("drained"),
        Kind::InsecureLinks => Has("unencrypted links"),
    }
}

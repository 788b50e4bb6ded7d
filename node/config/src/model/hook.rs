//! Hooks: commands and webhooks that are triggered by events.

use std::time::Duration;

use cygnet_base::events::{ConditionKind, DETAIL, Event, SERVER_DOWN, SERVER_UP, Severity};

use super::{SecretSource, TlsConnect, Vip};

/// Default of `timeout`.
pub const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of `retry_for`.
pub const DEFAULT_RETRY_FOR: Duration = Duration::from_secs(3600);

/// The prefix of the kind and the subject of events about hooks. Such events trigger no hooks.
pub const HOOK: &str = "hook";

/// The kind of the event that has a hook deliver its certificate.
pub const CERTIFICATE_EVENT: &str = "certificate";

/// The kinds in which a node reports at once what the cluster announces as a condition if it lasts.
const FINDINGS: [&str; 5] = [DETAIL, SERVER_DOWN, SERVER_UP, "down", "program-down"];

/// A command that is run, or a URL that is called, for some events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The name, unique among the hooks.
    pub name: String,
    /// The events that trigger the hook; at least one, unless it has a certificate.
    pub events: Vec<Trigger>,
    /// The name whose certificate and key the command gets whenever they change, instead of events.
    pub certificate: Option<String>,
    /// The subjects that the hook is restricted to, as `cygnet events` shows them; empty for all.
    pub about: Vec<String>,
    /// The absolute path of the program and its arguments; empty for a webhook.
    pub command: Vec<String>,
    /// The URL to which a webhook posts the event.
    pub url: Option<String>,
    /// The header that has the secret. Default `Authorization`.
    pub header: String,
    /// The location of that header's value; with `None`, the header is not sent.
    pub secret: Option<SecretSource>,
    /// TLS towards the URL; `None`: the defaults.
    pub tls: Option<TlsConnect>,
    /// The time after which a run fails.
    pub timeout: Duration,
    /// How long a failing run is retried, from the time of the event.
    pub retry_for: Duration,
    /// Whether an event is skipped if a newer one about the same subject is queued.
    pub latest_only: bool,
    /// The command that prints the node to which an address is assigned; empty if there is none.
    pub verify: Vec<String>,
    /// Whether each node runs the hook only for its own events.
    pub local: bool,
}

/// How a hook delivers its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookKind<'h> {
    /// Runs this program with its arguments.
    Command(&'h [String]),
    /// Posts the event to this URL.
    Webhook(&'h str),
}

/// A kind or severity of event that triggers a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A node has become the holder of a virtual address.
    Active,
    /// A node has become a standby for a virtual address.
    Standby,
    /// A node cannot hold a virtual address.
    Down,
    /// A node's health checks have marked a server down.
    ServerDown,
    /// A node's health checks have marked a server up.
    ServerUp,
    /// Two nodes claim the same virtual address.
    SecondHolder,
    /// An address keeps moving between nodes.
    Flapping,
    /// An operator has changed something.
    Command,
    /// Warnings and alerts.
    Warning,
    /// Alerts alone.
    Alert,
    /// A condition of this kind begins or ends.
    Condition(ConditionKind),
}

impl Trigger {
    /// The triggers that are no conditions. Events have the same keywords as their kind.
    const OF_EVENTS: &'static [(&'static str, Self)] = &[
        ("active", Self::Active),
        ("standby", Self::Standby),
        ("down", Self::Down),
        (SERVER_DOWN, Self::ServerDown),
        (SERVER_UP, Self::ServerUp),
        ("second-holder", Self::SecondHolder),
        ("flapping", Self::Flapping),
        ("command", Self::Command),
        ("warning", Self::Warning),
        ("alert", Self::Alert),
    ];

    /// The triggers that a file can name: those of events, and every condition that is announced.
    pub(crate) const KEYWORDS: &'static [(&'static str, Self)] = {
        const MOST: usize = Trigger::OF_EVENTS.len() + ConditionKind::ALL.len();
        const TABLE: &([(&str, Trigger); MOST], usize) = &{
            let mut table = [("", Trigger::Active); MOST];
            let mut used = Trigger::OF_EVENTS.len();
            table.split_at_mut(used).0.copy_from_slice(Trigger::OF_EVENTS);
            let mut kinds = ConditionKind::ALL;
            while let [kind, rest @ ..] = kinds {
                if kind.severity().is_some() {
                    table[used] = (kind.word(), Trigger::Condition(*kind));
                    used += 1;
                }
                kinds = rest;
            }
            (table, used)
        };
        TABLE.0.split_at(TABLE.1).0
    };

    /// The keyword in the cluster file.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::KEYWORDS.iter().find(|(_, trigger)| *trigger == self).map_or("", |(keyword, _)| keyword)
    }
}

impl Hook {
    /// A hook with the default values, and no events or action.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            events: Vec::new(),
            certificate: None,
            about: Vec::new(),
            command: Vec::new(),
            url: None,
            header: "Authorization".to_owned(),
            secret: None,
            tls: None,
            timeout: DEFAULT_HOOK_TIMEOUT,
            retry_for: DEFAULT_RETRY_FOR,
            latest_only: false,
            verify: Vec::new(),
            local: false,
        }
    }

    /// How the hook delivers its events. The parser ensures that exactly one of `command` and `url` is set.
    #[must_use]
    pub fn kind(&self) -> HookKind<'_> {
        self.url.as_deref().map_or(HookKind::Command(&self.command), HookKind::Webhook)
    }

    /// Whether the hook's last run for this subject must be on the node that holds the address.
    #[must_use]
    pub fn follows_holder(&self, subject: &str) -> bool {
        let is_about = self.about.is_empty() || self.about.iter().any(|about| about == subject);
        self.latest_only && self.events.contains(&Trigger::Active) && is_about
    }

    /// The first entry of `about` that is meant to follow an address, but matches none, as after a rename.
    #[must_use]
    pub fn missing_vip(&self, vips: &[Vip]) -> Option<&str> {
        let exists = |name: &str| vips.iter().any(|vip| vip.name == name);
        let is_missing = |about: &str| about.strip_prefix("vip ").is_some_and(|name| !exists(name));
        self.about.iter().map(String::as_str).find(|about| is_missing(about) && self.follows_holder(about))
    }

    /// Whether the hook tells people about the whole cluster, so that it should get each incident once. Any other hook may
    /// act on each finding of each node.
    fn follows_incidents(&self) -> bool {
        let has_severity = self.events.iter().any(|on| matches!(on, Trigger::Alert | Trigger::Warning));
        has_severity && self.about.is_empty() && !self.local
    }

    /// Whether an event triggers this hook. Events that hooks cause never do, because that would loop.
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        if self.certificate.is_some() {
            return event.kind == CERTIFICATE_EVENT && event.subject == format!("{HOOK} {}", self.name);
        }
        let is_about = self.about.is_empty() || self.about.contains(&event.subject);
        let condition = ConditionKind::of_event(&event.kind);
        // The end of a condition goes to the hooks that got its beginning.
        let severity = condition.and_then(ConditionKind::severity).unwrap_or(event.severity);
        let follows_incidents = self.follows_incidents();
        let is_repeated =
            follows_incidents && severity != Severity::Alert && FINDINGS.contains(&event.kind.as_str());
        let is_for = |occasion: &Trigger| match occasion {
            _ if event.announces_server() => {
                follows_incidents && (*occasion == Trigger::Warning || event.kind == occasion.name())
            }
            Trigger::Warning | Trigger::ServerDown | Trigger::ServerUp if is_repeated => false,
            // This stands for the servers that only one node has lost.
            Trigger::ServerDown if follows_incidents => condition == Some(ConditionKind::CannotServe),
            Trigger::Warning => severity != Severity::Info,
            Trigger::Alert => severity == Severity::Alert,
            Trigger::Condition(kind) => condition == Some(*kind),
            kind => event.kind == kind.name(),
        };
        let is_own_failure =
            condition == Some(ConditionKind::FailingHook) && event.subject == format!("{HOOK} {}", self.name);
        let is_excluded = event.kind.starts_with(HOOK) || is_own_failure || !event.is_shared();
        is_about && !is_excluded && self.events.iter().any(is_for)
    }
}

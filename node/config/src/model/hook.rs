//! Hooks: who else is told of events.

use std::time::Duration;

use cygnet_ha::events::{ConditionKind, Event, Severity};

use super::{PasswordPlace, TlsConnect};
use crate::keys::Words;

/// How long a command or a request may take when the file does not say.
pub const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// For how long an event is tried again when the file does not say.
pub const DEFAULT_RETRY_FOR: Duration = Duration::from_secs(3600);

/// What the events that a hook itself causes are about begins with this, as their kind does. They trigger no hooks.
pub const HOOK: &str = "hook";

/// A command that is run, or a URL that is called, for some events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// Its name.
    pub name: String,
    /// For which events; at least one.
    pub events: Vec<Occasion>,
    /// What they have to be about, as `cygnet events` shows it; empty: anything.
    pub about: Vec<String>,
    /// The program by its absolute path, and its arguments; empty if there is a URL.
    pub command: Vec<String>,
    /// The URL that gets the event.
    pub url: Option<String>,
    /// The header that has the secret. Default `Authorization`.
    pub header: String,
    /// Where the value of that header is; `None`: the header is not sent.
    pub secret: Option<PasswordPlace>,
    /// TLS towards the URL; `None`: the defaults.
    pub tls: Option<TlsConnect>,
    /// A command or a request that takes longer has failed.
    pub timeout: Duration,
    /// An event for which it fails is tried again for so long.
    pub retry_for: Duration,
    /// Events that are outdated by a newer one about the same are left out.
    pub latest_only: bool,
    /// Each node runs it for its own events, and no node runs it for another.
    pub local: bool,
}

/// What a hook can be for: events of one kind, or all that matter so much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A node holds a virtual address from now on.
    Active,
    /// It stands by.
    Standby,
    /// It cannot hold the address.
    Down,
    /// The health checks of a node find a server down.
    ServerDown,
    /// They find it up again.
    ServerUp,
    /// Two nodes claim the same virtual address.
    SecondHolder,
    /// An address moves to and fro.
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

impl Occasion {
    /// As the file has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.word()
    }
}

impl Hook {
    /// A hook with the defaults of the file, which does nothing yet.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            events: Vec::new(),
            about: Vec::new(),
            command: Vec::new(),
            url: None,
            header: "Authorization".to_owned(),
            secret: None,
            tls: None,
            timeout: DEFAULT_HOOK_TIMEOUT,
            retry_for: DEFAULT_RETRY_FOR,
            latest_only: false,
            local: false,
        }
    }

    /// Whether its last run about this subject must be that of the node which holds the address.
    #[must_use]
    pub fn follows_holder(&self, subject: &str) -> bool {
        let is_about = self.about.is_empty() || self.about.iter().any(|about| about == subject);
        self.latest_only && self.events.contains(&Occasion::Active) && is_about
    }

    /// Whether it is for this event. What hooks cause themselves is for none: they would go on for ever.
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        let is_about = self.about.is_empty() || self.about.contains(&event.subject);
        let condition = ConditionKind::of_event(&event.kind);
        // The end of a condition goes to the hooks that got its beginning.
        let severity = condition.and_then(ConditionKind::severity).unwrap_or(event.severity);
        let is_for = |occasion: &Occasion| match occasion {
            Occasion::Warning => severity != Severity::Info,
            Occasion::Alert => severity == Severity::Alert,
            Occasion::Condition(kind) => condition == Some(*kind),
            kind => event.kind == kind.word(),
        };
        let is_own_failure =
            condition == Some(ConditionKind::FailingHook) && event.subject == format!("{HOOK} {}", self.name);
        let is_excluded = event.kind.starts_with(HOOK) || is_own_failure || !event.is_shared();
        is_about && !is_excluded && self.events.iter().any(is_for)
    }
}

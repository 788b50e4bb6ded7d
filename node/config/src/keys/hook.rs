//! `[[hook]]`.

use std::time::Duration;

use cygnet_ha::events::ConditionKind;
use toml::Value;
use toml::de::DeValue;

use super::check::password;
use super::show::words;
use super::{Key, Told, Words, keys, put, table};
use crate::hook::{ABOUT_MAX, ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, RETRY_FOR_MAX, TIMEOUT_MAX, URL_BYTES_MAX};
use crate::model::{Hook, Occasion};
use crate::problem::Fault;
use crate::secrets::Mask;
use crate::section::{shortened, wrong_type};
use crate::values::{boolean, choice, duration, name, path, text_of};

pub(crate) const HOOK: &[Key<Hook>] = keys! {
    /// Its name.
    name = name, required: Some("\"chat\""), told: Told::Never;

    /// For which events, a list. `"active"`, `"standby"`, `"down"`: a node came to have this role for a virtual address.
    /// `"server-down"`, `"server-up"`: by the health checks. `"second-holder"`, `"flapping"`: what is wrong with an address.
    /// `"command"`: an operator has changed something. `"warning"`: all warnings and alerts; `"alert"`: alerts alone.
    /// Or the kind of a condition, such as `"no-server"` or `"node-lost"`. A hook that gets the beginning of a condition gets its end too.
    events = events, required: Some("[\"active\"]"), told: Told::Always;

    /// Only events about these, as `cygnet events` names them: `["vip www", "service web"]`.
    about = about, default: Some("all");

    /// The program, by its absolute path, and its arguments, at most 64. It must be there on each node. No shell reads them.
    /// `config diff` does not show the arguments.
    command, read: Some(|hook, v| put(&mut hook.command, v, command)), show: |hook| arguments(&hook.command), told: Told::Given,
        mask: Some(Mask::Arguments);

    /// Or the URL to which the event is sent as JSON, by `POST`: `"https://..."`, or `"http://..."`. `config diff` does not show
    /// it, for many a URL is a secret itself.
    url = url, told: Told::Given, mask: Some(Mask::Url);

    /// With `url`: the name of the header that has the secret.
    header = header, told: Told::Set;

    /// With `url`: the file with the value of that header, such as `Bearer ...`, which each node has, and which not everybody may
    /// read. Or `"cluster:NAME"`: the one that the nodes keep (`cygnet certificate add NAME --password FILE`).
    secret = password;

    /// With `url`: its certificate, with the keys of `[service.server.tls]`.
    tls, table: Some("[hook.tls]"), show: |hook| table(hook.tls.as_ref()), default: Some("the system's authorities");

    /// A command that runs longer is killed, and a request given up, 1 s to 10 min. Then it has failed.
    timeout = |v| duration(v, Duration::from_secs(1)..=TIMEOUT_MAX);

    /// What has failed is tried again, after 1 s at first and every minute at last, until the event is so old; at most a day.
    /// Later events wait meanwhile. A longer `Retry-After` of the server is honoured.
    retry_for = |v| duration(v, Duration::ZERO..=RETRY_FOR_MAX);

    /// An event is left out when a newer one about the same subject waits already. With `"active"`, the hook follows the holder
    /// of the address: it runs there at once, and again whenever another node may have run it since.
    latest_only = boolean;

    /// For commands that act on their own machine: each node runs the hook for its own events, in order, and never for those of
    /// another node.
    local = boolean;
};

words! {
    Occasion: "active" = Self::Active, "standby" = Self::Standby, "down" = Self::Down,
        "server-down" = Self::ServerDown, "server-up" = Self::ServerUp, "second-holder" = Self::SecondHolder,
        "flapping" = Self::Flapping, "command" = Self::Command, "warning" = Self::Warning, "alert" = Self::Alert,
        "no-server" = Self::Condition(ConditionKind::NoServer),
        "service-down" = Self::Condition(ConditionKind::ServiceDown),
        "two-primaries" = Self::Condition(ConditionKind::TwoPrimaries),
        "queue-full" = Self::Condition(ConditionKind::QueueFull),
        "cannot-connect" = Self::Condition(ConditionKind::CannotConnect),
        "node-lost" = Self::Condition(ConditionKind::NodeLost),
        "no-holder" = Self::Condition(ConditionKind::NoHolder),
        "two-holders" = Self::Condition(ConditionKind::TwoHolders),
        "failing-hook" = Self::Condition(ConditionKind::FailingHook),
        "log-unwritable" = Self::Condition(ConditionKind::LogUnwritable),
        "server-failed" = Self::Condition(ConditionKind::ServerFailed),
        "cannot-serve" = Self::Condition(ConditionKind::CannotServe),
        "name-unresolved" = Self::Condition(ConditionKind::NameUnresolved),
        "link-lost" = Self::Condition(ConditionKind::LinkLost),
        "table-full" = Self::Condition(ConditionKind::TableFull);
}

/// A list of 1 to `most` values, each read by `one`.
fn list<T>(
    value: &DeValue<'_>,
    most: usize,
    remedy: &str,
    one: impl Fn(&DeValue<'_>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    let all = value.as_array().ok_or_else(|| wrong_type("a list", value, remedy))?;
    if all.is_empty() || all.len() > most {
        return Err(Fault::new(format!("{} values, not 1 to {most}", all.len()), remedy));
    }
    all.iter().map(|value| one(value.get_ref())).collect()
}

fn events(value: &DeValue<'_>) -> Result<Vec<Occasion>, Fault> {
    let words = Occasion::WORDS;
    list(value, words.len(), "write events = [\"active\"]", |one| choice(one, words))
}

fn about(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    list(value, ABOUT_MAX, "write about = [\"vip www\"]", |one| {
        text_of(one, ARGUMENT_BYTES_MAX, "\"vip www\"")
    })
}

fn command(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let remedy = "write command = [\"/etc/cygnet/tell.sh\", \"ARGUMENT\"]";
    let argument = |one: &DeValue<'_>| match one.as_str() {
        // An argument may be empty.
        Some(text) if text.len() <= ARGUMENT_BYTES_MAX && !text.contains('\0') => Ok(text.to_owned()),
        Some(text) => {
            let what =
                format!("\"{}\" is no argument of at most {ARGUMENT_BYTES_MAX} bytes", shortened(text));
            Err(Fault::new(what, remedy))
        }
        None => Err(wrong_type("a string", one, remedy)),
    };
    let command = list(value, ARGUMENTS_MAX, remedy, argument)?;
    if let Some(program) = value.as_array().and_then(|all| all.first()) {
        path(program.get_ref(), ARGUMENT_BYTES_MAX)?;
    }
    Ok(command)
}

/// An argument may be empty, and is written all the same.
fn arguments(command: &[String]) -> Option<Value> {
    let all: Vec<Value> = command.iter().map(|argument| argument.as_str().into()).collect();
    (!all.is_empty()).then_some(Value::Array(all))
}

fn url(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write it as \"https://chat.example.org/hooks/1\", what is not ASCII as %XX";
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    // The URL may be a secret, and is in no message.
    let wrong = |what: &str| Err(Fault::new(what, remedy));
    let Ok(url) = text.parse::<http::Uri>() else { return wrong("this is no URL") };
    if text.len() > URL_BYTES_MAX {
        return Err(Fault::new(format!("the URL has more than {URL_BYTES_MAX} bytes"), remedy));
    }
    let has_user = url.authority().is_some_and(|authority| authority.as_str().contains('@'));
    match url.scheme_str() {
        _ if has_user => {
            wrong("a user and a password do not belong into a URL: `secret` has a place for them")
        }
        Some("http" | "https") if url.host().is_some_and(|host| !host.is_empty()) => Ok(text.to_owned()),
        _ => wrong("this is no URL of HTTP"),
    }
}

fn header(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write its name alone, such as \"X-Api-Key\"";
    let text = text_of(value, ARGUMENT_BYTES_MAX, "\"X-Api-Key\"")?;
    match text.parse::<http::HeaderName>() {
        Ok(_) => Ok(text),
        Err(_) => Err(Fault::new(format!("\"{}\" is not the name of a header", shortened(&text)), remedy)),
    }
}

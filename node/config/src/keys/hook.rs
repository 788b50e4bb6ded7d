//! The keys of `[[hook]]`.

use std::time::Duration;

use toml::Value;
use toml::de::DeValue;

use super::tls::password;
use super::{InDiff, Key, Mask, Shape, Words, keys, put, table};
use crate::limits::{
    ABOUT_MAX, ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, RETRY_FOR_MAX, TIMEOUT_MAX, URL_BYTES_MAX,
};
use crate::model::{Hook, Trigger};
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::host_values::certificate_name;
use crate::values::{boolean, choice, duration, name, path, text_of};

pub(crate) const HOOK: &[Key<Hook>] = keys! {
    /// The name of the hook, used in commands and events.
    /// Values: a name.
    ///
    ///     name = "chat"
    name = name, required: Some("\"chat\""), in_diff: InDiff::Never;

    /// The events for which the hook runs its command or calls its URL.
    /// Values: a list of the event kinds below.
    ///
    /// - `"active"`: a node has become the active node of a virtual address.
    /// - `"standby"`: a node has become a standby for a virtual address.
    /// - `"down"`: a node cannot hold a virtual address.
    /// - `"server-down"`, `"server-up"`: the health checks have marked a server down or up. Beside `"alert"` or `"warning"`,
    ///   the hook gets one message for each incident (docs/reference/conditions.md).
    /// - `"second-holder"`: two routers claim the same virtual address.
    /// - `"flapping"`: a virtual address keeps moving between the nodes.
    /// - `"command"`: an operator has run a `cygnet` command that changes something.
    /// - `"alert"`: any event with the severity alert.
    /// - `"warning"`: any event with the severity warning or alert.
    /// - The name of a condition, which is a lasting problem that `cygnet status` reports. The hook runs once when the problem begins,
    ///   and once when it ends. docs/reference/conditions.md explains each condition: `"no-server"`, `"service-down"`, `"deposed-primary"`,
    ///   `"two-primaries"`, `"queue-full"`, `"cannot-connect"`, `"node-lost"`, `"no-holder"`, `"two-holders"`,
    ///   `"address-conflict"`, `"route-lost"`, `"clients-stalled"`, `"failing-hook"`,
    ///   `"log-unwritable"`, `"renewal-failed"`, `"server-failed"`, `"server-errors"`, `"cannot-serve"`, `"name-unresolved"`,
    ///   `"requests-fail"`, `"connection-limit"`, `"node-fault"`, `"node-impaired"`,
    ///   `"cannot-hold"`, `"firewall-blocks"`, `"connections-unsynced"`,
    ///   `"files-differ"`, `"link-lost"`, `"log-stopped"`, `"table-full"` or `"spread-impaired"`.
    ///
    ///     events = ["active", "server-down", "alert"]
    events = events, default: Some("none; required unless `certificate` is set"), in_diff: InDiff::IfPresent,
        shape: Some(Shape::List(&Shape::of::<Trigger>()));

    /// Gives the command the ACME certificate for this name with its private key, whenever there is a new one (docs/web/acme.md).
    /// Values: a name that an ACME certificate of a site or service covers.
    /// Applies to: hooks with `command`, and without `events`.
    ///
    /// Each node must permit that, with `export_certificates` in its node file.
    ///
    ///     certificate = "mail.example.org"
    certificate = certificate_name;

    /// Restricts the hook to events about these virtual addresses, services or other subjects.
    /// Values: a list of 1 to 256 subjects, written as `cygnet events` shows them.
    ///
    ///     about = ["vip www", "service web"]
    about = about, default: Some("all subjects"), shape: Some(Shape::List(&Shape::Text));

    /// The program that the hook runs, with its arguments.
    /// Values: a list of at most 64 strings, of which the first is the absolute path of the program.
    ///
    /// The program must exist on each node, and is run without a shell. `config diff` hides the arguments.
    ///
    ///     command = ["/etc/cygnet/move-address", "--zone", "eu-1"]
    command, read: Some(|hook, v| put(&mut hook.command, v, command)), show: |hook| arguments(&hook.command), in_diff: InDiff::IfPresent,
        default: Some("none; required unless `url` is set"), mask: Some(Mask::Arguments),
        shape: Some(Shape::List(&Shape::Text));

    /// The webhook URL to which each event is posted as JSON, as an alternative to `command`.
    /// Values: an `https://` or `http://` URL.
    ///
    /// `config diff` hides the URL, because webhook URLs often contain a secret.
    ///
    ///     url = "https://chat.example.org/hooks/4711"
    url = url, default: Some("none; required unless `command` is set"), in_diff: InDiff::IfPresent, mask: Some(Mask::Url);

    /// The name of the HTTP header in which the webhook request carries the `secret`.
    /// Values: a header name.
    /// Applies to: hooks with `url` and `secret`.
    ///
    ///     header = "X-Api-Key"
    ///     secret = "/etc/cygnet/chat.secret"
    header = header, in_diff: InDiff::IfNotDefault;

    /// The file or cluster secret that holds the value of the webhook's authentication header, such as `Bearer TOKEN`.
    /// Values: an absolute path, or `"cluster:NAME"`; never the secret itself.
    /// Applies to: hooks with `url`.
    ///
    /// A file must exist on each node, and must not be world-readable. `cygnet password add NAME --file FILE` stores a secret in the
    /// cluster.
    ///
    ///     secret = "cluster:chat"
    secret = password;

    /// Sets the TLS options of the webhook request, with the keys of `[service.server.tls]`.
    /// Applies to: hooks with an `https://` URL.
    ///
    /// Without this table, the server's certificate is verified against the system's CA certificates.
    ///
    ///     [hook.tls]
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    tls, table: Some("[hook.tls]"), show: |hook| table(hook.tls.as_ref());

    /// The time after which the hook's command is killed, or its request is aborted, and the run counts as failed.
    /// Values: 1 s to 10 min.
    ///
    ///     timeout = "10s"
    timeout = |v| duration(v, Duration::from_secs(1)..=TIMEOUT_MAX);

    /// How long a failing hook is retried, counted from the time of the event.
    /// Values: 0 s to 24 h.
    ///
    /// The delay between attempts grows from 1 s to 1 min, or is longer if the server sends `Retry-After`. Later events wait meanwhile.
    ///
    ///     retry_for = "10m"
    retry_for = |v| duration(v, Duration::ZERO..=RETRY_FOR_MAX);

    /// Skips a queued event if a newer event about the same subject is queued too.
    /// Values: `true` or `false`.
    ///
    /// With the event `"active"`, the hook also follows the active node of the address. It runs on a new active node at once, and again
    /// whenever another node may have run it since. A move lasts until the hook has ended, and in a cloud is undone if it fails
    /// (docs/operate/hooks.md).
    ///
    ///     latest_only = true
    latest_only = boolean;

    /// The program that queries a cloud for the node that has the address, with its arguments.
    /// Values: a list of at most 64 strings, of which the first is the absolute path of the program.
    /// Applies to: hooks with `latest_only` and the event `"active"`.
    ///
    /// The program prints the name of that node, or `none`. Each node runs it once a minute. If the address is not assigned to the
    /// active node, the hook runs again. A standby on which the program keeps failing is only the last resort.
    ///
    ///     events = ["active"]
    ///     latest_only = true
    ///     verify = ["/etc/cygnet/cloud-address", "find"]
    verify, read: Some(|hook, v| put(&mut hook.verify, v, verify)), show: |hook| arguments(&hook.verify), in_diff: InDiff::IfPresent,
        mask: Some(Mask::Arguments), shape: Some(Shape::List(&Shape::Text));

    /// Makes each node run the hook only for its own events, in order, and never on behalf of another node.
    /// Values: `true` or `false`.
    ///
    /// Use this for commands that act on the node itself, like keepalived's `notify` scripts.
    ///
    ///     local = true
    local = boolean;
};

impl Words for Trigger {
    const WORDS: &'static [(&'static str, Self)] = Self::KEYWORDS;
}

/// A list of 1 to `most` values, each read by `one`.
pub(super) fn list<T>(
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

fn events(value: &DeValue<'_>) -> Result<Vec<Trigger>, Fault> {
    let words = Trigger::WORDS;
    list(value, words.len(), "write events = [\"active\"]", |one| choice(one, words))
}

fn about(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    list(value, ABOUT_MAX, "write about = [\"vip www\"]", |one| {
        text_of(one, ARGUMENT_BYTES_MAX, "\"vip www\"")
    })
}

fn command(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    command_like(value, "write command = [\"/etc/cygnet/notify.sh\", \"ARGUMENT\"]")
}

fn verify(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    command_like(value, "write verify = [\"/etc/cygnet/cloud-address\", \"find\"]")
}

/// Parses a program with its arguments. `remedy` has an example for the key.
pub(super) fn command_like(value: &DeValue<'_>, remedy: &str) -> Result<Vec<String>, Fault> {
    let argument = |one: &DeValue<'_>| match one.as_str() {
        // An argument may be empty.
        Some(text) if text.len() <= ARGUMENT_BYTES_MAX && !text.contains('\0') => Ok(text.to_owned()),
        Some(text) => {
            let what = format!(
                "\"{}\" is not a valid argument of at most {ARGUMENT_BYTES_MAX} bytes",
                shortened(text)
            );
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

/// Prints a command. Unlike `Show`, this keeps empty arguments.
pub(super) fn arguments(command: &[String]) -> Option<Value> {
    let all: Vec<Value> = command.iter().map(|argument| argument.as_str().into()).collect();
    (!all.is_empty()).then_some(Value::Array(all))
}

fn url(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write it as \"https://chat.example.org/hooks/1\", and encode non-ASCII characters as %XX";
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    // The URL may be a secret, so no message quotes it.
    let wrong = |what: &str| Err(Fault::new(what, remedy));
    let Ok(url) = text.parse::<http::Uri>() else { return wrong("not a valid URL") };
    if text.len() > URL_BYTES_MAX {
        return Err(Fault::new(format!("the URL has more than {URL_BYTES_MAX} bytes"), remedy));
    }
    let has_user = url.authority().is_some_and(|authority| authority.as_str().contains('@'));
    match url.scheme_str() {
        _ if has_user => wrong("the URL must not contain a user or password (use `secret` for credentials)"),
        Some("http" | "https") if url.host().is_some_and(|host| !host.is_empty()) => Ok(text.to_owned()),
        _ => wrong("not an HTTP or HTTPS URL"),
    }
}

fn header(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write only the name, such as \"X-Api-Key\"";
    let text = text_of(value, ARGUMENT_BYTES_MAX, "\"X-Api-Key\"")?;
    match text.parse::<http::HeaderName>() {
        Ok(_) => Ok(text),
        Err(_) => Err(Fault::new(format!("\"{}\" is not a valid header name", shortened(&text)), remedy)),
    }
}

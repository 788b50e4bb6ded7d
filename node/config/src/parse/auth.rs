//! Parses `[vip.auth]`, the keys that sign advertisements, and loads their files.

use std::path::Path;
use std::time::Duration;

use cygnet_base::vip::auth::{AuthMode, AuthSettings, Freshness, KEYS_MAX, WINDOW_S};
use cygnet_netlink::wire::trailer::{KEY_BYTES_MAX, KEY_BYTES_MIN, Key, KeyError};
use toml::de::DeValue;

use crate::document::section::Section;
use crate::keys::{ANTI_REPLAY, AUTH, AUTH_KEY, Words, names};
use crate::model::{KeySource, VipAuth, VipKey};
use crate::text::problem::{Fault, Report, wrong_type};
use crate::values::hex::{HEX, unhex};
use crate::values::{self, PATH_BYTES_MAX};

/// The remedy that says how to generate a key.
const KEY_REMEDY: &str = "`openssl rand -hex 32` generates a key; write it after `hex:`";

/// Maximum size of a key file in bytes: `hex:`, the digits of the longest key, and a line ending.
pub const KEY_FILE_BYTES_MAX: usize = HEX.len() + 2 * KEY_BYTES_MAX + 2;

/// Reads `[vip.auth]`. The advertisement interval determines the default time window.
pub(crate) fn auth(
    vip: &Section<'_>,
    report: &mut Report<'_>,
    interval: Option<Duration>,
) -> Option<Option<VipAuth>> {
    let Some(section) = vip.optional_table(report, "auth")? else { return Some(None) };
    let section = &section;
    section.refuse_unknown(report, &names(AUTH));
    let mode =
        section.given(report, "mode", |v| values::choice(v, AuthMode::WORDS)).map(Option::unwrap_or_default);
    let by_time = section
        .given(report, "anti_replay", |v| values::choice(v, &ANTI_REPLAY))
        .map(|it| it.unwrap_or(true));
    let window = section.given(report, "time_window", window);
    if by_time == Some(false) && section.has("time_window") {
        let what = "monotonic replay protection has no time window";
        section.fault(report, "time_window", Fault::new(what, "remove it, or write anti_replay = \"time\""));
    }
    let keys = keys(section, report);
    let send = section.given(report, "send", |v| values::integer(v, 1..=255, "key"));
    let send = signing_key(section, report, keys.as_deref().unwrap_or_default(), send?);
    let freshness = match (by_time?, window?) {
        (false, _) => Freshness::Monotonic,
        (true, Some(window_s)) => Freshness::Time { window_s },
        (true, None) => Freshness::usual(interval?),
    };
    Some(Some(VipAuth { mode: mode?, freshness, keys: keys?, send: send? }))
}

fn window(value: &DeValue<'_>) -> Result<u16, Fault> {
    let seconds = |s: u16| Duration::from_secs(s.into());
    let window = values::duration(value, seconds(*WINDOW_S.start())..=seconds(*WINDOW_S.end()))?;
    match u16::try_from(window.as_secs()) {
        Ok(s) if window == seconds(s) => Ok(s),
        _ => Err(Fault::new(
            format!("{} is not a whole number of seconds", humantime::format_duration(window)),
            "round it; timestamps are compared in whole seconds",
        )),
    }
}

fn keys(section: &Section<'_>, report: &mut Report<'_>) -> Option<Vec<VipKey>> {
    const KEYS: &str = "keys";
    let before = report.count();
    let tables = section.tables(report, KEYS, "id", KEYS_MAX);
    if tables.is_empty() && report.count() == before {
        let remedy = format!(
            "write `keys = [{{ id = 1, file = \"/etc/cygnet/vrrp.key\" }}]`, the same on all nodes; {KEY_REMEDY}"
        );
        section.fault(report, KEYS, Fault::new("there is no key", remedy));
    }
    let mut keys: Vec<VipKey> = Vec::new();
    for table in tables {
        let Some(key) = key(&table, report) else { continue };
        if keys.iter().any(|other| other.id == key.id) {
            let what = format!("two keys have the id {}", key.id);
            table.fault(report, "id", Fault::new(what, "give each key its own id, 1 to 255"));
        }
        keys.push(key);
    }
    (report.count() == before).then_some(keys)
}

fn key(section: &Section<'_>, report: &mut Report<'_>) -> Option<VipKey> {
    section.refuse_unknown(report, &names(AUTH_KEY));
    let id = section.required(report, "id", "1", |v| values::integer(v, 1..=255, "key"));
    let source = match (section.has("file"), section.has("key")) {
        (true, false) => {
            let path = section.given(report, "file", |v| values::path(v, PATH_BYTES_MAX)).flatten();
            path.map(KeySource::File)
        }
        (false, true) => {
            let key = section.given(report, "key", |v| inline(v, id.unwrap_or(1))).flatten();
            key.map(KeySource::Inline)
        }
        (both, _) => {
            let what = if both { "both `file` and `key` are set" } else { "neither `file` nor `key` is set" };
            section.fault_here(report, Fault::new(what, "write one of them"));
            None
        }
    };
    Some(VipKey { id: id?, source: source? })
}

fn inline(value: &DeValue<'_>, id: u8) -> Result<Key, Fault> {
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, "write it in quotes"))?;
    key_of(id, text).map_err(|what| Fault::new(what, KEY_REMEDY))
}

/// Parses a secret: `hex:` followed by digits, or else the text itself. Errors never quote the secret.
fn key_of(id: u8, text: &str) -> Result<Key, String> {
    let digits = text.strip_prefix(HEX);
    let bytes = match digits {
        None => text.as_bytes().to_vec(),
        Some(digits) => {
            unhex(digits).ok_or("the text after `hex:` is not made of pairs of hexadecimal digits")?
        }
    };
    Key::new(id, &bytes).map_err(|error| match error {
        // A common mistake is to omit the `hex:` prefix.
        KeyError::Length(length) if length == 2 * KEY_BYTES_MAX || length == 2 * KEY_BYTES_MIN => {
            format!("{error} (`hex:` may be missing before the digits)")
        }
        _ => error.to_string(),
    })
}

/// Determines the ID of the signing key.
fn signing_key(
    section: &Section<'_>,
    report: &mut Report<'_>,
    keys: &[VipKey],
    send: Option<u8>,
) -> Option<u8> {
    match (send, keys) {
        (None, [only]) => Some(only.id),
        (Some(id), _) if keys.iter().any(|key| key.id == id) => Some(id),
        // The keys are invalid, which has been reported.
        (_, []) => None,
        (Some(id), _) => {
            let remedy =
                "write the id of one of the `keys`; all nodes must have a key before it is used for signing";
            section.fault(report, "send", Fault::new(format!("there is no key {id}"), remedy));
            None
        }
        (None, _) => {
            let remedy = "add `send = 1`, with the id of one of them";
            section.fault(
                report,
                "send",
                Fault::new("there are several keys, and none is selected for signing", remedy),
            );
            None
        }
    }
}

/// A callback that reads a file on this node, or returns the reason why it cannot.
pub type ReadFile<'f> = &'f dyn Fn(&Path) -> Result<String, String>;

/// Builds the signing settings, reading the key files. The error has the ID of a key and its problem.
pub fn settings(auth: &VipAuth, read: ReadFile<'_>) -> Result<AuthSettings, (u8, String)> {
    let key = |key: &VipKey| match &key.source {
        KeySource::Inline(secret) => Ok(secret.clone()),
        KeySource::File(path) => {
            let named = |what: String| (key.id, format!("{}: {what}", path.display()));
            let text = read(path).map_err(named)?;
            key_of(key.id, text.trim_end_matches(['\r', '\n'])).map_err(named)
        }
    };
    let keys = auth.keys.iter().map(key).collect::<Result<_, _>>()?;
    Ok(AuthSettings { mode: auth.mode, freshness: auth.freshness, keys, send: auth.send })
}

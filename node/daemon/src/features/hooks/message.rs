//! The input of a hook: JSON for its standard input or its URL, and the same as environment variables.
//!
//! The texts are treated as data: they never pass through a shell, and are never arguments.

use std::net::IpAddr;

use cygnet_base::events::{Event, Severity};
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::WireEvent;
use serde::Serialize;

use crate::types::findings::Subject;

/// One event for one hook.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Message {
    /// A one-line summary, in the field that chat servers display.
    text: String,
    hook: String,
    cluster: String,
    /// The ID of the delivery, which is the same for each attempt and on every node.
    id: String,
    /// The node on which the event happened.
    node: String,
    attempt: u32,
    pub(super) unix_ms: u64,
    severity: Severity,
    pub(super) kind: String,
    subject: String,
    pub(super) what: String,
    why: String,
    /// The virtual address that the event is about, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    vip: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<IpAddr>,
}

/// The node that recorded an event, and the number of the attempt.
pub(super) struct Origin {
    pub(super) hook: String,
    pub(super) cluster: String,
    pub(super) node: String,
    pub(super) id: String,
    pub(super) attempt: u32,
}

impl Message {
    pub(super) fn new(origin: Origin, event: &Event, config: &ClusterConfig) -> Self {
        let Origin { hook, cluster, node, id, attempt } = origin;
        // Truncated as in the log, so that the message fits into a pipe that the command does not read.
        let WireEvent { unix_ms, subject, kind, what, why, .. } = WireEvent::of(event);
        let vip =
            Subject::of(&subject).vip().and_then(|name| config.vips.iter().find(|vip| vip.name == name));
        let because = if why.is_empty() { String::new() } else { format!(" ({why})") };
        Self {
            text: without_markup(&format!("{cluster}, {node}: {subject}: {what}{because}")),
            vip: vip.map(|vip| vip.name.clone()),
            addresses: vip.map_or_else(Vec::new, |vip| vip.all_addresses().collect()),
            severity: event.severity,
            hook,
            cluster,
            id,
            node,
            attempt,
            unix_ms,
            kind,
            subject,
            what,
            why,
        }
    }

    /// The message as one line of JSON.
    pub(super) fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The environment of a command.
    pub(super) fn environment(&self) -> Vec<(&'static str, String)> {
        let severity = match self.severity {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Alert => "alert",
        };
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let all = [
            ("CYGNET_HOOK", self.hook.clone()),
            ("CYGNET_CLUSTER", self.cluster.clone()),
            ("CYGNET_EVENT_ID", self.id.clone()),
            ("CYGNET_EVENT_NODE", self.node.clone()),
            ("CYGNET_EVENT_ATTEMPT", self.attempt.to_string()),
            ("CYGNET_EVENT_UNIX_MS", self.unix_ms.to_string()),
            ("CYGNET_EVENT_SEVERITY", severity.to_owned()),
            ("CYGNET_EVENT_KIND", self.kind.clone()),
            ("CYGNET_EVENT_SUBJECT", self.subject.clone()),
            ("CYGNET_EVENT_WHAT", self.what.clone()),
            ("CYGNET_EVENT_WHY", self.why.clone()),
            ("CYGNET_EVENT_VIP", self.vip.clone().unwrap_or_default()),
            ("CYGNET_EVENT_ADDRESSES", addresses.join(" ")),
        ];
        // An environment variable cannot contain a NUL byte.
        all.into_iter().map(|(name, value)| (name, value.replace('\0', " "))).collect()
    }
}

/// Escapes chat mentions and links. Events quote servers and clients, which must not be able to notify a whole channel.
fn without_markup(text: &str) -> String {
    const ZERO_WIDTH_SPACE: char = '\u{200b}';
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => plain.push_str("&amp;"),
            '<' => plain.push_str("&lt;"),
            '>' => plain.push_str("&gt;"),
            '@' if !plain.ends_with(|before: char| before.is_ascii_alphanumeric()) => {
                plain.extend([c, ZERO_WIDTH_SPACE]);
            }
            '(' if plain.ends_with(']') => plain.extend([ZERO_WIDTH_SPACE, c]),
            _ if c.is_control() => plain.push(' '),
            _ => plain.push(c),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_cluster;

    use super::*;

    #[test]
    fn the_message_has_the_event_and_its_addresses_as_data() {
        let config = "[[vip]]\nname = \"www\"\naddresses = [\"192.0.2.100\", \"192.0.2.101\"]\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";
        let config = parse_cluster(config, "c").unwrap();
        let text = |text: &str| text.to_owned();
        let event = |subject: &str, what: &str| Event {
            sequence: 7,
            unix_ms: 5,
            severity: Severity::Info,
            subject: text(subject),
            kind: text("active"),
            what: text(what),
            why: "x".repeat(5000),
        };
        let message = |event: &Event| {
            let (hook, cluster, node, id) = (text("cloud"), text("demo"), text("lb2"), text("2-a-7"));
            Message::new(Origin { hook, cluster, node, id, attempt: 2 }, event, &config)
        };
        let reported = message(&event("vip www", "$(reboot) \"quoted\"\n\0"));
        let json: serde_json::Value = serde_json::from_slice(&reported.json()).unwrap();
        assert_eq!((&json["vip"], &json["addresses"][1]), (&"www".into(), &"192.0.2.101".into()));
        assert_eq!(json["what"], "$(reboot) \"quoted\"\n\0");
        assert!(
            !reported.json().contains(&b'\n') && reported.json().len() < 4096,
            "one line that fits into a pipe"
        );
        let environment: std::collections::BTreeMap<_, _> = reported.environment().into_iter().collect();
        assert_eq!(environment["CYGNET_EVENT_WHAT"], "$(reboot) \"quoted\"\n ");
        assert_eq!(environment["CYGNET_EVENT_ADDRESSES"], "192.0.2.100 192.0.2.101");
        assert_eq!(
            (environment["CYGNET_EVENT_KIND"].as_str(), environment["CYGNET_EVENT_ATTEMPT"].as_str()),
            ("active", "2")
        );
        let greeting = message(&event("service web", "<!channel> @here [a](b) &lt; root@lb1\n")).text;
        assert!(
            greeting.contains("&lt;!channel&gt; @\u{200b}here [a]\u{200b}(b) &amp;lt; root@lb1 "),
            "{greeting}"
        );
        assert_eq!(message(&event("service web", "")).environment().last().unwrap().1, "");
    }
}

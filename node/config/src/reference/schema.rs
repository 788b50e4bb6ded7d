//! Generates the JSON Schemas of the two files from the tables in [`crate::keys`].
//!
//! A schema states keys, types and keywords. Ranges, and everything that depends on another key, are left to the parser.

use serde_json::{Map, Value, json};

use super::manual::{Entry, Table, dotted, tables};
use crate::document::locate::FileKind;
use crate::keys::{CONDITIONS, NOT_IN_SITES, POOL_ONLY, SITE, Shape, names};

/// Editors support draft 7 more widely than later ones.
const DIALECT: &str = "http://json-schema.org/draft-07/schema#";

/// The headers and descriptions of the tables that have no entry in the tables of keys.
const TOP_LEVEL: [(&str, &str); 9] = [
    ("[[vip]]", "Defines a virtual IP address, or several that move together."),
    ("[[service]]", "Defines a load-balanced TCP or UDP service."),
    ("[[site]]", "Defines a virtual host, which balances by request and shares its ports with other sites."),
    ("[[acl]]", "Defines a named list of client addresses."),
    ("[defaults]", "Sets values for all services, servers and health checks that do not set them."),
    ("[dns]", "Sets how the host names of servers are resolved."),
    ("[[hook]]", "Runs a command or calls a webhook when certain events occur."),
    ("[[acme]]", "Defines a CA from which certificates are ordered; by default it is Let's Encrypt."),
    ("[page]", "Serves the read-only status page on a port of each node."),
];
const DEFAULTS: [(&str, &str); 5] = [
    ("[defaults.service]", "Sets values for all services and sites."),
    ("[defaults.site]", "Sets values for all sites."),
    ("[defaults.http]", "Sets HTTP values for all sites, and for services that balance by request."),
    ("[defaults.server]", "Sets values for all servers."),
    ("[defaults.check]", "Sets values for all health checks."),
];

/// The JSON Schema of a kind of file. That of the cluster file also fits each file of a directory.
#[must_use]
pub fn json_schema(kind: FileKind) -> Value {
    let generator = Generator { tables: tables() };
    let (title, mut schema) = match kind {
        FileKind::Node => ("Cygnet node file", generator.table("node")),
        FileKind::Cluster => ("Cygnet cluster file", generator.group(&TOP_LEVEL)),
    };
    schema["$schema"] = DIALECT.into();
    schema["title"] = title.into();
    schema
}

/// Writes shared tables out in each place, because draft 7 ignores a description beside a `$ref`.
struct Generator {
    tables: Vec<Table>,
}

impl Generator {
    /// A table that has only other tables.
    fn group(&self, members: &[(&str, &str)]) -> Value {
        object(members.iter().map(|(header, description)| {
            let name = dotted(header).trim_start_matches("defaults.");
            (name, described(self.header(header), description))
        }))
    }

    /// The value that a header line such as `[[service]]` opens.
    fn header(&self, header: &str) -> Value {
        let path = dotted(header);
        if path == "defaults" {
            return self.group(&DEFAULTS);
        }
        let mut table = self.table(path);
        if header.starts_with("[[") {
            // Only an element of a list is sure to be complete within one file of a directory.
            let required = self.entries(path).into_iter().filter(|entry| entry.is_required);
            table["required"] = required.map(|entry| entry.name).collect();
            list(&table)
        } else if path.ends_with(".NAME") {
            map(&table)
        } else {
            table
        }
    }

    fn table(&self, path: &str) -> Value {
        object(self.entries(path).into_iter().map(|entry| {
            let schema = match entry.table {
                Some(header) => self.header(header),
                None => self.value(entry.shape.unwrap_or_else(|| shape_of_example(entry))),
            };
            (entry.name, described(schema, &entry.markdown()))
        }))
    }

    /// The keys of a table: its own, and those that it shares with another one.
    fn entries(&self, path: &str) -> Vec<&Entry> {
        let (other, is_shared): (&str, fn(&Entry) -> bool) = match path {
            "site" => {
                ("service", |key| !NOT_IN_SITES.contains(&key.name) && !names(SITE).contains(&key.name))
            }
            "site.tls" => ("service.tls", |key| key.name != "names"),
            "page.tls" => ("service.tls", |key| !matches!(key.name, "names" | "alpn")),
            "service.check.tls" | "hook.tls" | "acme.tls" => ("service.server.tls", |_| true),
            "service.emergency" | "service.abuse" => ("service.server", |key| !POOL_ONLY.contains(&key.name)),
            "service.policy" | "service.rule.unless" => {
                ("service.rule", |key| names(CONDITIONS).contains(&key.name))
            }
            "vip.check" => ("service.check", |key| key.name != "on_down"),
            "defaults.service" => ("service", |key| key.inheritable),
            "defaults.site" => ("site", |key| key.inheritable),
            "defaults.http" => ("service.http", |key| key.inheritable),
            "defaults.server" => ("service.server", |key| key.inheritable),
            "defaults.check" => ("service.check", |key| key.inheritable),
            _ => return self.own_entries(path).iter().collect(),
        };
        let shared = self.own_entries(other).iter().filter(|entry| is_shared(entry));
        self.own_entries(path).iter().chain(shared).collect()
    }

    fn own_entries(&self, path: &str) -> &[Entry] {
        self.tables.iter().find(|table| table.path == path).map_or(&[], |table| &table.entries)
    }

    fn value(&self, shape: Shape) -> Value {
        match shape {
            Shape::Text => json!({ "type": "string" }),
            Shape::Integer => json!({ "type": "integer" }),
            Shape::Boolean => json!({ "type": "boolean" }),
            Shape::False => json!({ "const": false }),
            Shape::Keyword(keywords) => json!({ "type": "string", "enum": keywords() }),
            Shape::List(element) => list(&self.value(*element)),
            Shape::OneOrList(element) => self.any_of(&[Shape::List(element), *element]),
            Shape::Map(value) => map(&self.value(*value)),
            Shape::Record(keys) => object(keys.iter().map(|key| (*key, self.value(Shape::Text)))),
            Shape::Table(path) => self.table(path),
            Shape::AnyOf(shapes) => self.any_of(shapes),
        }
    }

    fn any_of(&self, shapes: &[Shape]) -> Value {
        let schemas: Value = shapes.iter().map(|shape| self.value(*shape)).collect();
        json!({ "anyOf": schemas })
    }
}

fn shape_of_example(entry: &Entry) -> Shape {
    let example: toml::Table = entry.example.parse().unwrap_or_default();
    // The example of a signing key's field is a whole list of keys.
    let value = example.get(entry.name).or_else(|| example.values().next()?.get(0)?.get(entry.name));
    match value {
        Some(toml::Value::Integer(_)) => Shape::Integer,
        Some(toml::Value::Boolean(_)) => Shape::Boolean,
        Some(toml::Value::Array(_)) => Shape::TEXTS,
        _ => Shape::Text,
    }
}

fn object<'k>(keys: impl Iterator<Item = (&'k str, Value)>) -> Value {
    let properties: Map<String, Value> = keys.map(|(name, schema)| (name.to_owned(), schema)).collect();
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn list(element: &Value) -> Value {
    json!({ "type": "array", "items": element })
}

fn map(value: &Value) -> Value {
    json!({ "type": "object", "additionalProperties": value })
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

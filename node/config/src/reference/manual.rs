//! Generates the reference of the keys, docs/reference/keys/, from the tables in [`crate::keys`].

use std::path::PathBuf;

use crate::keys::{
    ACL, ACME, AUTH, AUTH_KEY, CHECK, CLUSTER, CONDITIONS, DNS, DSR, HOOK, HTTP, Key, LOCAL_CHECK, MEMBER,
    NODE, NODE_VIP, NOT_IN_SITES, PAGE, POLICY, POOL_ONLY, REMOTE, ROLES, ROUTE, RULE, SERVER, SERVER_TLS,
    SERVICE, SITE, STORAGE, Scope, Shape, TLS, VIP, VIP_ROUTE, default_check, default_dsr, default_node,
    default_server, default_vip,
};
use crate::model::{
    Authority, Check, CheckKind, DataPath, Dns, Hook, Http, LocalCheck, Page, Policy, Rule, SendExpect,
    Service, TlsConnect, TlsListen, Transport,
};

/// The reference of the table `name`, such as `service.check`, in Markdown. `defaults`, `kernel` and `site-shared` name lists of keys.
#[must_use]
pub fn key_reference(name: &str) -> Option<String> {
    let tables = tables();
    match name {
        "defaults" => return Some(inheritable_keys()),
        "kernel" => return Some(kernel_keys()),
        "site-shared" => return Some(shared_site_keys(&tables)),
        _ => {}
    }
    let table = tables.iter().find(|table| table.path == name)?;
    // A key that opens a table with a page of its own is documented at the top of that page.
    let intro = tables.iter().flat_map(|table| &table.entries).find(|entry| entry.path == name);
    let mut parts: Vec<String> = intro.map(Entry::markdown).into_iter().collect();
    let mut further = Vec::new();
    for entry in &table.entries {
        if entry.has_page(&tables) {
            further.push(entry.list_item(&entry.path, &format!("{}.md", entry.path)));
        } else {
            parts.push(format!("## `{}`\n\n{}", entry.path, entry.markdown()));
        }
    }
    if !further.is_empty() {
        parts.push(format!("## Further tables\n\n{}", further.join("\n")));
    }
    Some(parts.join("\n\n"))
}

/// The manual entries of one TOML table.
pub(crate) struct Table {
    /// The dotted name, as in `service.check`; `node` for the top level of the node file.
    pub(crate) path: &'static str,
    pub(crate) entries: Vec<Entry>,
}

/// All tables of both files.
pub(crate) fn tables() -> Vec<Table> {
    let node = default_node();
    let check =
        default_check(&Check::new(CheckKind::Tcp(SendExpect::default())), (Transport::Tcp, DataPath::Proxy));
    let mut rule = Table::new("[[service.rule]]", CONDITIONS, None);
    rule.entries.extend(Table::new("[[service.rule]]", RULE, Some(&Rule::default())).entries);
    vec![
        Table::new("", NODE, Some(&node)),
        Table::new("[cluster]", CLUSTER, None),
        Table::new("[[cluster.member]]", MEMBER, None),
        Table::new("[vip.NAME]", NODE_VIP, None),
        Table::new("[roles]", ROLES, None),
        Table::new("[remote]", REMOTE, None),
        Table::new("[storage]", STORAGE, Some(&node.storage)),
        Table::new("[[vip]]", VIP, Some(&default_vip())),
        Table::new("[[vip.routes]]", VIP_ROUTE, None),
        Table::new("[vip.auth]", AUTH, None),
        Table::new("[[vip.auth.keys]]", AUTH_KEY, None),
        Table::new("[vip.check]", LOCAL_CHECK, Some(&LocalCheck::new(check.clone()))),
        Table::new("[[service]]", SERVICE, Some(&Service::new(""))),
        Table::new("[[service.server]]", SERVER, Some(&default_server())),
        Table::new("[service.server.tls]", SERVER_TLS, Some(&TlsConnect::default())),
        Table::new("[service.check]", CHECK, Some(&check)),
        Table::new("[service.tls]", TLS, Some(&TlsListen::new(PathBuf::new()))),
        Table::new("[[service.route]]", ROUTE, None),
        Table::new("[service.http]", HTTP, Some(&Http::default())),
        rule,
        Table::new("[[service.policy]]", POLICY, Some(&Policy::default())),
        Table::new("[[site]]", SITE, None),
        Table::new("[service.dsr]", DSR, Some(&default_dsr())),
        Table::new("[[acme]]", ACME, Some(&Authority::default())),
        Table::new("[[acl]]", ACL, None),
        Table::new("[dns]", DNS, Some(&Dns::default())),
        Table::new("[page]", PAGE, Some(&Page::default())),
        Table::new("[[hook]]", HOOK, Some(&Hook::new(""))),
    ]
}

impl Table {
    /// `header` is the table's header line, empty for the top level of the node file. `defaults` is a model with the default values.
    fn new<M>(header: &'static str, keys: &[Key<M>], defaults: Option<&M>) -> Self {
        let path = if header.is_empty() { "node" } else { dotted(header) };
        Self { path, entries: keys.iter().map(|key| Entry::new(header, key, defaults)).collect() }
    }
}

pub(crate) fn dotted(header: &str) -> &str {
    header.trim_matches(['[', ']'])
}

/// The manual entry of one key.
pub(crate) struct Entry {
    /// The dotted name, as in `service.check.rise`.
    pub(crate) path: String,
    pub(crate) name: &'static str,
    /// See [`Key::table`].
    pub(crate) table: Option<&'static str>,
    /// See [`Key::shape`].
    pub(crate) shape: Option<Shape>,
    pub(crate) inheritable: bool,
    /// Whether the key is required whatever the other keys are.
    pub(crate) is_required: bool,
    pub(crate) summary: String,
    /// The labelled lines below the summary: values, default and context.
    pub(crate) facts: Vec<(&'static str, String)>,
    details: String,
    pub(crate) example: String,
}

impl Entry {
    fn new<M>(header: &str, key: &Key<M>, defaults: Option<&M>) -> Self {
        let lines = key.doc.lines().map(|line| line.strip_prefix(' ').unwrap_or(line));
        let (example, text): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with("    "));
        let text = text.join("\n");
        let (head, details) = text.split_once("\n\n").unwrap_or((&text, ""));
        let head = head.trim_end().replace('\n', " ");
        let (head, applies_to) = split_label(&head, " Applies to: ");
        let (summary, values) = split_label(head, " Values: ");
        let is_service_key = matches!(header, "[[service]]" | "[[service.server]]");
        let applies_to = applies_to.or(is_service_key.then(|| services(key.scope)));
        let facts = [
            ("Values", values.map(str::to_owned)),
            ("Default", values.map(|_| default(key, defaults))),
            ("Also in", values.and_then(|_| other_tables(header, key))),
            ("Applies to", applies_to.map(str::to_owned)),
        ];
        let path = format!("{}.{}", dotted(header), key.name);
        Self {
            path: key.table.map_or(path.trim_start_matches('.'), dotted).to_owned(),
            name: key.name,
            table: key.table,
            shape: key.shape,
            inheritable: key.inheritable,
            is_required: default(key, defaults) == REQUIRED,
            summary: summary.to_owned(),
            facts: facts.into_iter().filter_map(|(label, text)| Some((label, text?))).collect(),
            details: format!("{}{}", details.trim(), if key.restarts { RESTARTS } else { "" }),
            example: example.iter().map(|line| &line[4..]).collect::<Vec<_>>().join("\n"),
        }
    }

    fn has_page(&self, tables: &[Table]) -> bool {
        tables.iter().any(|table| table.path == self.path)
    }

    fn list_item(&self, label: &str, link: &str) -> String {
        format!("- [`{label}`]({link}): {}", self.summary)
    }

    pub(crate) fn markdown(&self) -> String {
        let mut facts: Vec<String> =
            self.facts.iter().map(|(label, text)| format!("- **{label}:** {text}")).collect();
        let mut block = String::new();
        if self.example.contains('\n') {
            block = format!("Example:\n\n```toml\n{}\n```", self.example);
        } else {
            facts.push(format!("- **Example:** `{}`", self.example));
        }
        // Markdown would join two adjacent lists.
        let separator = if self.details.starts_with("- ") { "In detail:" } else { "" };
        let parts = [self.summary.as_str(), &facts.join("\n"), separator, self.details.trim(), &block];
        parts.iter().filter(|part| !part.is_empty()).copied().collect::<Vec<_>>().join("\n\n")
    }
}

const REQUIRED: &str = "none; required";
const RESTARTS: &str = "\n\nChanging this key restarts the election.";

/// Splits a text into the part before a label and the sentence after it, without its full stop.
fn split_label<'t>(text: &'t str, label: &str) -> (&'t str, Option<&'t str>) {
    text.split_once(label).map_or((text, None), |(before, after)| (before, Some(after.trim_end_matches('.'))))
}

fn default<M>(key: &Key<M>, defaults: Option<&M>) -> String {
    match (key.default, defaults.and_then(key.show)) {
        (Some(text), _) => text.to_owned(),
        (None, _) if key.required.is_some() => REQUIRED.to_owned(),
        (None, Some(value)) => format!("`{value}`"),
        (None, None) => "none".to_owned(),
    }
}

/// The tables besides its own in which a key can be set, if there are any.
fn other_tables<M>(header: &str, key: &Key<M>) -> Option<String> {
    let mut headers = Vec::new();
    match header {
        "[[service.server]]" if !POOL_ONLY.contains(&key.name) => {
            headers.extend(["[service.emergency]", "[service.abuse]"]);
        }
        "[service.check]" if key.name != "on_down" => headers.push("[vip.check]"),
        _ => {}
    }
    let defaults = format!("[defaults.{}]", dotted(header).trim_start_matches("service."));
    headers.extend(key.inheritable.then_some(defaults.as_str()));
    (!headers.is_empty()).then(|| code_list(headers))
}

fn services(scope: Scope) -> &'static str {
    match scope {
        Scope::All => "all services",
        Scope::NotDsr => "proxied TCP and UDP services, and kernel forwarding",
        Scope::Proxied => "proxied TCP and UDP services",
        Scope::ProxiedTcp => "proxied TCP services",
    }
}

fn code_list<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Lists the keys that `[defaults]` can have.
fn inheritable_keys() -> String {
    fn item<M>(table: &str, keys: &[Key<M>]) -> String {
        let names = keys.iter().filter(|key| key.inheritable).map(|key| key.name);
        format!("- `[defaults.{table}]` takes {}.", code_list(names))
    }
    [
        item("service", SERVICE),
        item("site", SITE),
        item("http", HTTP),
        item("server", SERVER),
        item("check", CHECK),
    ]
    .join("\n")
}

/// Lists the keys that a site shares with a service, each with a link to its entry.
fn shared_site_keys(tables: &[Table]) -> String {
    let mut items = Vec::new();
    for key in SERVICE {
        if NOT_IN_SITES.contains(&key.name) || SITE.iter().any(|own| own.name == key.name) {
            continue;
        }
        let entry = Entry::new("[[service]]", key, None);
        let link = if entry.has_page(tables) {
            format!("{}.md", entry.path)
        } else {
            format!("service.md#service{}", key.name)
        };
        items.push(entry.list_item(&format!("site.{}", key.name), &link));
    }
    items.join("\n")
}

/// Lists the keys that a service with kernel forwarding can have.
fn kernel_keys() -> String {
    fn item<M>(header: &str, keys: &[Key<M>]) -> String {
        let applies =
            |key: &&Key<M>| key.scope.includes(Transport::Tcp, DataPath::Kernel) && key.name != "dsr";
        let names = keys.iter().filter(applies).map(|key| key.table.unwrap_or(key.name));
        format!("- In `{header}`: {}.", code_list(names))
    }
    [item("[[service]]", SERVICE), item("[[service.server]]", SERVER)].join("\n")
}

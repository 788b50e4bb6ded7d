//! Compares two cluster configurations, for `config diff` and the history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use toml::Value;

use crate::keys::{
    ACME, CHECK, CONDITIONS, DNS, DSR, HOOK, HTTP, InDiff, Key, LOCAL_CHECK, Mask, PAGE, POLICY, RULE,
    SERVER, SERVER_TLS, SERVICE, SITE, TLS, VIP, Words, default_check, default_dsr, default_http,
    default_server, default_service, default_tls, default_vip,
};
use crate::model::{
    Acl, Authority, Check, ClusterConfig, Conditions, DataPath, Direct, Dns, Hook, KeySource, LocalCheck,
    Page, Policy, Route, Rule, Server, Service, Site, TlsConnect, Transport, Vip, VipAuth, VipKey,
};
use crate::shared_files;
use crate::values::hex::written;
use crate::values::inline_acl;

/// An object that differs between two configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The object: `vip www`, `service web`, `service web, server s1`.
    pub object: String,
    /// Whether the object was added, removed or changed.
    pub kind: ChangeKind,
    /// All fields of an added or removed object; otherwise the fields that differ.
    pub fields: Vec<FieldChange>,
}

impl Change {
    /// Whether the object is a shared file.
    #[must_use]
    pub fn is_of_file(&self) -> bool {
        self.object.starts_with("file ")
    }
}

/// The kind of change to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// Only in the new configuration.
    Added,
    /// Only in the old one.
    Removed,
    /// The object is in both configurations, with different fields.
    Changed,
}

/// One field that differs. Passwords show as `(set)`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldChange {
    /// The key.
    pub field: String,
    /// The old value; absent if the object is new.
    pub before: Option<String>,
    /// The new value; absent if the object was removed.
    pub after: Option<String>,
}

impl fmt::Display for Change {
    /// One line: `+ service web: listen 192.0.2.100:80, ...`, `~ service web: sticky 30m -> 1h`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.kind {
            ChangeKind::Added => '+',
            ChangeKind::Removed => '-',
            ChangeKind::Changed => '~',
        };
        write!(out, "{sign} {}", self.object)?;
        let mut separator = ": ";
        for FieldChange { field, before, after } in &self.fields {
            match (before, after) {
                (Some(before), Some(after)) => write!(out, "{separator}{field} {before} -> {after}")?,
                (Some(value), None) | (None, Some(value)) => write!(out, "{separator}{field} {value}")?,
                (None, None) => continue,
            }
            separator = ", ";
        }
        Ok(())
    }
}

/// How much differs between two configurations, counted in objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSize {
    /// Objects that are new.
    pub added: usize,
    /// Objects that are in both and differ.
    pub changed: usize,
    /// Objects that are gone.
    pub removed: usize,
}

impl ChangeSize {
    /// Counts changes.
    #[must_use]
    pub fn of(changes: &[Change]) -> Self {
        let count = |kind| changes.iter().filter(|change| change.kind == kind).count();
        Self {
            added: count(ChangeKind::Added),
            changed: count(ChangeKind::Changed),
            removed: count(ChangeKind::Removed),
        }
    }
}

impl fmt::Display for ChangeSize {
    /// `+2 ~1 -0`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "+{} ~{} -{}", self.added, self.changed, self.removed)
    }
}

/// Lists the differences between two configurations: virtual addresses, access lists, hooks, then services with their servers, each in the order
/// of the old configuration and then of the new one. Shared files come last. Empty when both mean the same.
#[must_use]
pub fn diff(before: &ClusterConfig, after: &ClusterConfig) -> Vec<Change> {
    let old = shared_files::digests(before);
    let new = shared_files::digests(after);
    if old.is_empty() && new.is_empty() {
        return setting_changes(before, after);
    }
    // New content is one change, however many settings name the file.
    let [before, after] = [before, after].map(|config| {
        shared_files::with_paths(config, |file| Some(file.without_digest().to_string().into()))
    });
    let mut changes = setting_changes(&before, &after);
    for name in changed_names(&old, &new) {
        let [before, after] = [&old, &new].map(|digests| digests.get(name).map(ToString::to_string));
        let kind = match (&before, &after) {
            (None, _) => ChangeKind::Added,
            (_, None) => ChangeKind::Removed,
            _ => ChangeKind::Changed,
        };
        let fields = vec![FieldChange { field: "digest".to_owned(), before, after }];
        changes.push(Change { object: format!("file {name}"), kind, fields });
    }
    changes
}

/// The names of the shared files that were added, removed or changed.
#[must_use]
pub fn changed_files(before: &ClusterConfig, after: &ClusterConfig) -> Vec<String> {
    let names = changed_names(&shared_files::digests(before), &shared_files::digests(after));
    names.into_iter().map(str::to_owned).collect()
}

fn changed_names<'c>(old: &BTreeMap<&'c str, &str>, new: &BTreeMap<&'c str, &str>) -> BTreeSet<&'c str> {
    old.keys().chain(new.keys()).copied().filter(|name| old.get(name) != new.get(name)).collect()
}

fn setting_changes(before: &ClusterConfig, after: &ClusterConfig) -> Vec<Change> {
    let mut changes = Vec::new();
    objects(&mut changes, "vip", (&before.vips, &after.vips), |vip| &vip.name, vip_fields);
    objects(
        &mut changes,
        "acl",
        (&inline_acl::declared(before), &inline_acl::declared(after)),
        |acl| &acl.name,
        |acl| acl_fields(acl),
    );
    let dns = |config: &ClusterConfig| {
        (config.dns != Dns::default()).then(|| table_fields(DNS, "", &config.dns, &Dns::default()))
    };
    if before.dns != after.dns {
        compare(&mut changes, "dns".to_owned(), dns(before), dns(after));
    }
    if before.page != after.page {
        let fields = |config: &ClusterConfig| config.page.as_ref().map(page_fields);
        compare(&mut changes, "page".to_owned(), fields(before), fields(after));
    }
    objects(&mut changes, "hook", (&before.hooks, &after.hooks), |hook| &hook.name, hook_fields);
    // Authorities are compared by position, because they are tried in order.
    for at in 0..before.acme.len().max(after.acme.len()) {
        let fields = |config: &ClusterConfig| config.acme.get(at).map(authority_fields);
        compare(&mut changes, format!("acme #{}", at + 1), fields(before), fields(after));
    }
    let (old, new) = (before.services_by_name(), after.services_by_name());
    for service in &before.services {
        let successor = new.get(service.name.as_str()).copied();
        if successor != Some(service) {
            service_changes(&mut changes, &service.name, Some(service), successor);
        }
    }
    for service in after.services.iter().filter(|service| !old.contains_key(service.name.as_str())) {
        service_changes(&mut changes, &service.name, None, Some(service));
    }
    changes
}

fn service_changes(changes: &mut Vec<Change>, name: &str, before: Option<&Service>, after: Option<&Service>) {
    let prefix = format!("{} {name}", after.or(before).map_or("service", Service::table));
    compare(changes, prefix.clone(), before.map(service_fields), after.map(service_fields));
    let [old, new] = [before, after].map(|service| service.map_or(&[][..], |service| &service.rules));
    list_changes(changes, &format!("{prefix}, rule"), old, new, rule_fields);
    let [old, new] = [before, after].map(|service| service.map_or(&[][..], |service| &service.policies));
    list_changes(changes, &format!("{prefix}, policy"), old, new, policy_fields);
    let servers =
        |service: Option<&Service>| service.map_or_else(Vec::new, |service| service.servers.clone());
    for key in ["emergency", "abuse"] {
        let fields = |service: Option<&Service>| {
            let service = service?;
            let special_server = if key == "abuse" { &service.abuse } else { &service.emergency };
            special_server.as_deref().map(server_fields)
        };
        let (old, new) = (fields(before), fields(after));
        if old.is_some() || new.is_some() {
            compare(changes, format!("{prefix}, {key}"), old, new);
        }
    }
    let (before, after) = (servers(before), servers(after));
    objects(changes, &format!("{prefix}, server"), (&before, &after), |server| &server.name, server_fields);
    let order = |of: &[Server], other: &[Server]| -> Vec<String> {
        let inheritable = of.iter().filter(|server| other.iter().any(|twin| twin.name == server.name));
        inheritable.map(|server| server.name.clone()).collect()
    };
    let (old, new) = (order(&before, &after), order(&after, &before));
    if old != new {
        let field = FieldChange {
            field: "order".to_owned(),
            before: Some(old.join(", ")),
            after: Some(new.join(", ")),
        };
        changes.push(Change {
            object: format!("{prefix}, servers"),
            kind: ChangeKind::Changed,
            fields: vec![field],
        });
    }
}

/// Compares entries by position, after skipping those at the end that are equal, so that an insertion is one change.
fn list_changes<T: PartialEq>(
    changes: &mut Vec<Change>,
    kind: &str,
    before: &[T],
    after: &[T],
    fields: fn(&T) -> Fields,
) {
    let same = before.iter().rev().zip(after.iter().rev()).take_while(|(old, new)| old == new).count();
    let (before, after) = (&before[..before.len() - same], &after[..after.len() - same]);
    for at in 0..before.len().max(after.len()) {
        let (old, new) = (before.get(at).map(fields), after.get(at).map(fields));
        compare(changes, format!("{kind} {}", at + 1), old, new);
    }
}

fn objects<T>(
    changes: &mut Vec<Change>,
    kind: &str,
    (before, after): (&[T], &[T]),
    name: impl Fn(&T) -> &String,
    fields: impl Fn(&T) -> Fields,
) {
    for old in before {
        let successor = after.iter().find(|successor| name(successor) == name(old));
        compare(changes, format!("{kind} {}", name(old)), Some(fields(old)), successor.map(&fields));
    }
    for new in after {
        if !before.iter().any(|old| name(old) == name(new)) {
            compare(changes, format!("{kind} {}", name(new)), None, Some(fields(new)));
        }
    }
}

fn compare(changes: &mut Vec<Change>, object: String, before: Option<Fields>, after: Option<Fields>) {
    let kind = match (&before, &after) {
        (None, _) => ChangeKind::Added,
        (_, None) => ChangeKind::Removed,
        _ => ChangeKind::Changed,
    };
    let find = |fields: &Option<Fields>, name: &str| {
        let field = fields.iter().flatten().find(|field| field.name == name);
        field.and_then(|field| field.value.clone())
    };
    let known = |name: &str| before.iter().flatten().any(|field| field.name == name);
    let all = before.iter().flatten().chain(after.iter().flatten().filter(|field| !known(&field.name)));
    let mut fields = Vec::new();
    for Field { name, mask, .. } in all {
        let (old, new) = (find(&before, name), find(&after, name));
        if kind == ChangeKind::Changed && old == new {
            continue;
        }
        let show = |value: Option<&Value>| match (value, mask) {
            (None, _) => NONE.to_owned(),
            (Some(_), Some(Mask::Whole | Mask::SigningKey | Mask::Url)) => SET.to_owned(),
            (Some(value), Some(mask)) => plain(&mask.value(0, value)),
            (Some(value), None) => plain(value),
        };
        let (shown_old, mut shown_new) = (show(old.as_ref()), show(new.as_ref()));
        if mask.is_some() && kind == ChangeKind::Changed && shown_old == shown_new {
            shown_new = if shown_new == SET { ANOTHER.to_owned() } else { format!("{shown_new} {ANOTHER}") };
        }
        let (before, after) = (before.as_ref().map(|_| shown_old), after.as_ref().map(|_| shown_new));
        fields.push(FieldChange { field: name.clone(), before, after });
    }
    if !fields.is_empty() {
        changes.push(Change { object, kind, fields });
    }
}

/// The text for an unset value.
const NONE: &str = "none";
/// Stands for a secret.
const SET: &str = "(set)";
/// Stands for a secret that has changed.
const ANOTHER: &str = "(another)";

/// Formats a value for display, without quotes.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) if text.contains(char::is_control) => text.escape_debug().to_string(),
        Value::String(text) => text.clone(),
        Value::Array(all) => all.iter().map(plain).collect::<Vec<_>>().join(" "),
        other => other.to_string(),
    }
}

/// A field of an object that is listed in the diff.
struct Field {
    name: String,
    /// `None` if the key is not set.
    value: Option<Value>,
    mask: Option<Mask>,
}

impl Field {
    fn new(name: impl Into<String>, value: impl Into<Value>) -> Self {
        Self { name: name.into(), value: Some(value.into()), mask: None }
    }
}

type Fields = Vec<Field>;

/// The fields for the keys of one table, with `prefix` before their names. `default` is a model with the default values.
fn table_fields<'k, M: 'k>(
    keys: impl IntoIterator<Item = &'k Key<M>>,
    prefix: &str,
    model: &M,
    default: &M,
) -> Fields {
    let rank = |key: &&Key<M>| match key.in_diff {
        InDiff::First => 0,
        InDiff::Always => 1,
        _ => 2,
    };
    let mut keys: Vec<&Key<M>> =
        keys.into_iter().filter(|key| key.table.is_none() && key.in_diff != InDiff::Never).collect();
    keys.sort_by_key(rank);
    let field = |key: &Key<M>| {
        let value = (key.show)(model);
        let is_listed = match key.in_diff {
            InDiff::Always => true,
            InDiff::IfPresent => value.is_some(),
            _ => value != (key.show)(default),
        };
        is_listed.then(|| Field { name: format!("{prefix}{}", key.name), value, mask: key.mask })
    };
    keys.into_iter().filter_map(field).collect()
}

fn vip_fields(vip: &Vip) -> Fields {
    let mut fields = vec![Field::new("address", vip.written(&vip.addresses).join(" "))];
    let auth = VIP.iter().position(|key| key.name == "auth").unwrap_or(VIP.len());
    let (before, after) = VIP.split_at(auth);
    fields.extend(table_fields(before, "", vip, &default_vip()));
    fields.extend(vip.auth.iter().flat_map(auth_fields));
    fields.extend(table_fields(after, "", vip, &default_vip()));
    if let Some(local) = &vip.check {
        fields.extend(check_fields(&local.check, (Transport::Tcp, DataPath::Proxy)));
        fields.extend(table_fields(LOCAL_CHECK, "check.", local, &LocalCheck::new(local.check.clone())));
    }
    fields
}

fn hook_fields(hook: &Hook) -> Fields {
    let mut fields = table_fields(HOOK, "", hook, &Hook::new(""));
    fields.extend(server_tls("", hook.tls.as_ref()));
    fields
}

fn page_fields(page: &Page) -> Fields {
    let mut fields = table_fields(PAGE, "", page, &Page::default());
    let user = |(name, hash): (&String, &String)| Field {
        mask: Some(Mask::Whole),
        ..Field::new(format!("users.{name}"), hash.as_str())
    };
    fields.extend(page.users.iter().map(user));
    fields.extend(page.tls.iter().flat_map(|tls| table_fields(TLS, "tls.", tls, &default_tls(tls))));
    fields
}

fn authority_fields(authority: &Authority) -> Fields {
    let mut fields = table_fields(ACME, "", authority, &Authority::default());
    fields.extend(server_tls("", authority.tls.as_ref()));
    fields
}

fn auth_fields(auth: &VipAuth) -> Fields {
    let key = |key: &VipKey| match &key.source {
        KeySource::File(path) => format!("{} {}", key.id, path.display()),
        KeySource::Inline(_) => key.id.to_string(),
    };
    let inline = auth.keys.iter().filter_map(|key| match &key.source {
        KeySource::Inline(secret) => Some(format!("{} {}", key.id, written(secret.secret()))),
        KeySource::File(_) => None,
    });
    let inline: Vec<String> = inline.collect();
    let window = auth.freshness.window_s().map_or_else(|| "monotonic".to_owned(), |s| format!("{s}s"));
    let mut fields = vec![
        Field::new("auth.mode", auth.mode.word()),
        Field::new("auth.send", auth.send.to_string()),
        Field::new("auth.keys", auth.keys.iter().map(key).collect::<Vec<_>>().join(", ")),
        Field::new("auth.time_window", window),
    ];
    if !inline.is_empty() {
        fields.push(Field { mask: Some(Mask::Whole), ..Field::new("auth.secrets", inline.join(" ")) });
    }
    fields
}

fn acl_fields(acl: &Acl) -> Fields {
    let entries: Vec<String> = acl.entries.iter().map(ToString::to_string).collect();
    vec![Field::new("entries", entries.join("; "))]
}

fn service_fields(service: &Service) -> Fields {
    // Leave out the keys that do not apply to this kind of service.
    let applies = |key: &&Key<Service>| {
        service.data_path() == DataPath::Proxy || key.scope.includes(Transport::Tcp, service.data_path())
    };
    let mut fields = table_fields(SERVICE.iter().filter(applies), "", service, &default_service(service));
    if let Some(direct) = &service.dsr {
        let at = usize::from(service.transport == Transport::Udp);
        fields.splice(at..at, direct_fields(direct));
    }
    service
        .check
        .iter()
        .for_each(|check| fields.extend(check_fields(check, (service.transport, service.data_path()))));
    if let Some(site) = &service.site {
        fields.splice(0..0, table_fields(SITE, "", site, &Site::default()));
    }
    if let Some(http) = &service.http {
        if service.site.is_none() {
            fields.push(Field::new("http", "on"));
        }
        fields.extend(table_fields(HTTP, "http.", http, &default_http(service)));
    }
    if let Some(tls) = &service.tls {
        fields.extend(table_fields(TLS, "tls.", tls, &default_tls(tls)));
    }
    let route = |route: &Route| {
        let protocols = route.alpn.iter().map(|protocol| format!("alpn={protocol}"));
        let conditions: Vec<String> = route.names.iter().cloned().chain(protocols).collect();
        let clients = if conditions.is_empty() { "all TLS".to_owned() } else { conditions.join(" ") };
        format!("{clients} to {}", route.service)
    };
    if !service.routes.is_empty() {
        fields.push(Field::new("routes", service.routes.iter().map(route).collect::<Vec<_>>().join("; ")));
    }
    fields
}

/// Describes a rule in one line, as the difference does: `path /admin, respond 403`.
#[must_use]
pub fn describe_rule(rule: &Rule) -> String {
    describe_fields(rule_fields(rule))
}

/// Like [`describe_rule`].
#[must_use]
pub fn describe_policy(policy: &Policy) -> String {
    describe_fields(policy_fields(policy))
}

fn describe_fields(fields: Fields) -> String {
    let mut changes = Vec::new();
    compare(&mut changes, String::new(), None, Some(fields));
    let fields = changes.into_iter().flat_map(|change| change.fields);
    let fields =
        fields.map(|FieldChange { field, after, .. }| format!("{field} {}", after.unwrap_or_default()));
    fields.collect::<Vec<_>>().join(", ")
}

fn rule_fields(rule: &Rule) -> Fields {
    let mut fields = table_fields(CONDITIONS, "", &rule.when, &Conditions::default());
    fields.extend(table_fields(RULE, "", rule, &Rule::default()));
    fields
}

fn policy_fields(policy: &Policy) -> Fields {
    let mut fields = table_fields(CONDITIONS, "", &policy.when, &Conditions::default());
    fields.extend(table_fields(POLICY, "", policy, &Policy::default()));
    fields
}

fn direct_fields(direct: &Direct) -> Fields {
    let mut fields = vec![Field::new("dsr", direct.to_string())];
    fields.extend(table_fields(DSR, "dsr.", direct, &default_dsr()));
    fields
}

fn check_fields(check: &Check, kind: (Transport, DataPath)) -> Fields {
    let mut fields = vec![Field::new("check", check.kind.word())];
    fields.extend(table_fields(CHECK, "check.", check, &default_check(check, kind)));
    fields.extend(server_tls("check.", check.tls.as_ref()));
    fields
}

fn server_fields(server: &Server) -> Fields {
    let mut fields = table_fields(SERVER, "", server, &default_server());
    fields.extend(server_tls("", server.tls.as_deref()));
    fields
}

fn server_tls(prefix: &str, tls: Option<&TlsConnect>) -> Fields {
    let Some(tls) = tls else { return Vec::new() };
    let mut fields = vec![Field::new(format!("{prefix}tls"), "on")];
    fields.extend(table_fields(SERVER_TLS, &format!("{prefix}tls."), tls, &TlsConnect::default()));
    fields
}

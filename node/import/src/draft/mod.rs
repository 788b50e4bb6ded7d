//! The future TOML files as ordered trees, in which each value remembers the directives that it comes from.

pub(crate) mod counters;
pub(crate) mod data_ports;
pub(crate) mod edits;
pub(crate) mod names;
pub(crate) mod prefixes;
pub(crate) mod trusted_proxies;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use names::{NOBODY, Names};

use crate::report::Directive;

/// The directory on the nodes to which the user copies the folder `files` of the output, unless all of it is shared.
pub const INSTALL_DIRECTORY: &str = "/etc/cygnet";

/// The `max_body` for a program without a limit. Without the key, Cygnet limits the bodies that it buffers.
pub(crate) const ANY_BODY: &str = "1000GB";

/// The tables that accept clients.
pub(crate) const SERVICES: [&str; 2] = ["service", "site"];
/// A cluster file with more services and sites is large: it is parsed as a whole as seldom as possible.
const SMALL_MAX: usize = 256;

/// A TOML value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    /// A string.
    Text(String),
    /// A string that stays out of the report, and makes its file private.
    Secret(String),
    /// An integer.
    Integer(i64),
    /// A boolean.
    Boolean(bool),
    /// An array.
    List(Vec<Self>),
    /// An inline table, such as a map of headers.
    Map(Vec<(String, Self)>),
}

impl Value {
    /// Builds an array.
    pub fn list<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }

    /// Builds an inline table. Of equal keys, the last one counts.
    pub fn map<K: Into<String>, T: Into<Self>>(pairs: impl IntoIterator<Item = (K, T)>) -> Self {
        let mut map: Vec<(String, Self)> = Vec::new();
        for (key, value) in pairs {
            let key = key.into();
            map.retain(|(other, _)| *other != key);
            map.push((key, value.into()));
        }
        Self::Map(map)
    }

    /// The string, if the value is one and is not secret.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(crate) fn has_secret(&self) -> bool {
        match self {
            Self::Secret(_) => true,
            Self::List(items) => items.iter().any(Self::has_secret),
            Self::Map(pairs) => pairs.iter().any(|(_, value)| value.has_secret()),
            Self::Text(_) | Self::Integer(_) | Self::Boolean(_) => false,
        }
    }
}

macro_rules! convert {
    ($($source:ty),* => |$value:ident| $result:expr) => {$(
        impl From<$source> for Value {
            fn from($value: $source) -> Self {
                $result
            }
        }
    )*};
}

convert!(String => |text| Self::Text(text));
convert!(&str, &String => |text| Self::Text(text.to_owned()));
convert!(std::net::IpAddr, std::net::SocketAddr, ipnet::IpNet => |address| Self::Text(address.to_string()));
convert!(bool => |flag| Self::Boolean(flag));
convert!(i64 => |number| Self::Integer(number));
convert!(u8, u16, u32, i32 => |number| Self::Integer(number.into()));
convert!(u64, usize => |number| Self::Integer(number.try_into().unwrap_or(i64::MAX)));
convert!(Duration => |duration| Self::Text(duration_text(duration)));

impl<T: Into<Self>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Self {
        Self::list(items)
    }
}

/// Writes a duration in the largest unit that divides it, rounded up to milliseconds.
#[must_use]
pub fn duration_text(duration: Duration) -> String {
    let millis = duration.as_micros().div_ceil(1000);
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    match units.into_iter().find(|(size, _)| millis.is_multiple_of(*size)) {
        _ if millis == 0 => "0s".to_owned(),
        Some((size, unit)) => format!("{}{unit}", millis / size),
        None => format!("{millis}ms"),
    }
}

/// Writes ascending statuses as the value of a check's `expect`, such as `200-299,401`.
pub(crate) fn status_ranges(statuses: &[u16]) -> String {
    let range = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    statuses.chunk_by(|one, next| one + 1 == *next).map(range).collect::<Vec<_>>().join(",")
}

/// What a key of a table holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// `key = value`, with the directives that it comes from.
    Value(Value, Vec<Directive>),
    /// `[key]`
    Table(Table),
    /// `[[key]]`
    Tables(Vec<Table>),
}

/// A TOML table. Values are printed in the order in which they were first set, and before the tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The directives that the table as a whole comes from.
    pub sources: Vec<Directive>,
    /// The keys.
    pub items: Vec<(String, Item)>,
    /// The directives that can keep requests from the servers of this service. If one is lost, the service is closed.
    pub gates: Vec<Directive>,
    /// Further directives that apply to this service, also lost ones. They decide its line in the report.
    pub related: Vec<Directive>,
}

impl Table {
    /// Creates a table. `sources` is `[directive]`, an `Option`, or any other collection.
    pub fn new(sources: impl IntoIterator<Item = Directive>) -> Self {
        Self { sources: sources.into_iter().collect(), ..Self::default() }
    }

    /// Sets or replaces a value. `sources` is `None` for a name or for a default that is written out.
    pub fn set(
        &mut self,
        key: &str,
        value: impl Into<Value>,
        sources: impl IntoIterator<Item = Directive>,
    ) -> &mut Self {
        self.insert(key, Item::Value(value.into(), sources.into_iter().collect()))
    }

    /// Sets or replaces the table `[key]`.
    pub fn set_table(&mut self, key: &str, table: Self) -> &mut Self {
        self.insert(key, Item::Table(table))
    }

    /// Appends a table to `[[key]]`.
    pub fn push(&mut self, key: &str, table: Self) -> &mut Self {
        if let Some(Item::Tables(tables)) = self.item_mut(key) {
            tables.push(table);
            return self;
        }
        self.insert(key, Item::Tables(vec![table]))
    }

    fn insert(&mut self, key: &str, item: Item) -> &mut Self {
        match self.item_mut(key) {
            Some(old) => *old = item,
            None => self.items.push((key.to_owned(), item)),
        }
        self
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &str) -> Option<Item> {
        let index = self.items.iter().position(|(name, _)| name == key)?;
        Some(self.items.remove(index).1)
    }

    /// Whatever the key holds.
    #[must_use]
    pub fn item(&self, key: &str) -> Option<&Item> {
        self.items.iter().find(|(name, _)| name == key).map(|(_, item)| item)
    }

    /// Whatever the key holds, for changing it.
    pub fn item_mut(&mut self, key: &str) -> Option<&mut Item> {
        self.items.iter_mut().find(|(name, _)| name == key).map(|(_, item)| item)
    }

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        if let Item::Value(value, _) = self.item(key)? { Some(value) } else { None }
    }

    /// The string of a key, or the strings of its list.
    #[must_use]
    pub fn texts(&self, key: &str) -> Vec<&str> {
        match self.get(key) {
            Some(Value::List(items)) => items.iter().filter_map(Value::as_str).collect(),
            other => other.and_then(Value::as_str).into_iter().collect(),
        }
    }

    /// The table `[key]`, if it exists.
    pub fn table_mut(&mut self, key: &str) -> Option<&mut Self> {
        if let Item::Table(table) = self.item_mut(key)? { Some(table) } else { None }
    }

    /// The tables `[[key]]`.
    #[must_use]
    pub fn tables(&self, key: &str) -> &[Self] {
        if let Some(Item::Tables(tables)) = self.item(key) { tables } else { &[] }
    }

    /// The tables `[[key]]`, for changing them.
    pub fn tables_mut(&mut self, key: &str) -> &mut [Self] {
        if let Some(Item::Tables(tables)) = self.item_mut(key) { tables } else { &mut [] }
    }

    /// The name of a service or site.
    pub(crate) fn name(&self) -> &str {
        self.texts("name").into_iter().chain(self.texts("names")).next().unwrap_or_default()
    }

    /// Whether a service selects its servers by a hash.
    pub(crate) fn hashes(&self) -> bool {
        self.texts("algorithm").iter().any(|algorithm| algorithm.ends_with("-hash"))
    }

    /// Whether this is a site, or a service with `balance = "request"`.
    pub(crate) fn balances_requests(&self) -> bool {
        self.item("names").is_some()
            || matches!(self.item("http"), Some(Item::Table(http)) if http.texts("balance") == ["request"])
    }

    /// Whether a service has clients of its own, and not only the requests that rules lead to it.
    pub(crate) fn accepts_clients(&self) -> bool {
        ["names", "listen", "tls"].iter().any(|key| self.item(key).is_some())
    }

    /// The names of the services to which the rules, policies and routes of this one lead.
    pub(crate) fn references(&self) -> impl Iterator<Item = &str> {
        ["rule", "policy", "route"].into_iter().flat_map(|key| self.tables(key)).flat_map(|table| {
            let of_auth = match table.get("auth") {
                Some(Value::Map(keys)) => {
                    keys.iter().find(|(key, _)| key == "service").and_then(|(_, it)| it.as_str())
                }
                _ => None,
            };
            table.texts("service").into_iter().chain(of_auth)
        })
    }

    /// Those, and the services whose servers its conditions count.
    pub(crate) fn dependencies(&self) -> impl Iterator<Item = &str> {
        fn counted<'v>(key: &str, value: &'v Value) -> Vec<&'v str> {
            match (key, value) {
                ("usable_below", Value::Map(all)) => all.iter().map(|(name, _)| name.as_str()).collect(),
                ("unless", Value::Map(keys)) => keys.iter().flat_map(|(key, it)| counted(key, it)).collect(),
                ("unless", Value::List(all)) => all.iter().flat_map(|it| counted(key, it)).collect(),
                _ => Vec::new(),
            }
        }
        let tables = self.tables("rule").iter().chain(self.tables("policy"));
        let values =
            tables.flat_map(|it| ["usable_below", "unless"].map(|key| Some(counted(key, it.get(key)?))));
        self.references().chain(values.flatten().flatten())
    }

    /// Appends a policy to a service or site. If an equal one exists, that only gets the further sources.
    pub fn add_policy(&mut self, policy: Self) -> &mut Self {
        match self.tables_mut("policy").iter_mut().find(|known| same_values(known, &policy)) {
            Some(known) => known.sources.extend(policy.sources),
            None => _ = self.push("policy", policy),
        }
        self
    }

    /// The services and sites of a cluster file.
    pub(crate) fn services(&self) -> impl Iterator<Item = &Self> + Clone {
        SERVICES.iter().flat_map(|kind| self.tables(kind))
    }

    pub(crate) fn is_large(&self) -> bool {
        self.services().nth(SMALL_MAX).is_some()
    }

    /// Visits the sources of the table and of everything in it.
    pub fn for_each_source(&self, visit: &mut dyn FnMut(Directive)) {
        self.sources.iter().copied().for_each(&mut *visit);
        for (_, item) in &self.items {
            match item {
                Item::Value(_, sources) => sources.iter().copied().for_each(&mut *visit),
                Item::Table(table) => table.for_each_source(visit),
                Item::Tables(tables) => tables.iter().for_each(|table| table.for_each_source(visit)),
            }
        }
    }

    pub(crate) fn has_secret(&self) -> bool {
        self.items.iter().any(|(_, item)| match item {
            Item::Value(value, _) => value.has_secret(),
            Item::Table(table) => table.has_secret(),
            Item::Tables(tables) => tables.iter().any(Self::has_secret),
        })
    }
}

/// Whether two tables say the same, wherever they come from.
pub(crate) fn same_values(one: &Table, other: &Table) -> bool {
    one.items.len() == other.items.len()
        && one.items.iter().all(|(key, item)| same_item(Some(item), other.item(key)))
}

/// Whether two keys hold the same, or are both missing.
pub(crate) fn same_item(one: Option<&Item>, other: Option<&Item>) -> bool {
    match (one, other) {
        (Some(Item::Value(one, _)), Some(Item::Value(other, _))) => one == other,
        (Some(Item::Table(one)), Some(Item::Table(other))) => same_values(one, other),
        (Some(Item::Tables(one)), Some(Item::Tables(other))) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same_values(one, other))
        }
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// The cluster file and the files that go with it.
#[derive(Debug, Default)]
pub struct Draft {
    /// The top level of the cluster file.
    pub cluster: Table,
    /// The top-level keys that all node files get, such as `metrics`.
    pub node: Table,
    /// The names of services and sites.
    pub service_names: Names,
    /// The names of access lists.
    pub acl_names: Names,
    pub(crate) left_out: Vec<Table>,
    file_names: Names,
    pub(crate) files: Vec<OutputFile>,
    /// The paths of the single files, by their content and whether it is private.
    file_paths: HashMap<(Vec<u8>, bool), String>,
    /// The files that each node must read itself, because a deployment replaces them.
    pub(crate) local_files: HashSet<String>,
    pub(crate) counters: counters::Counters,
    /// Whether the services and sites of each source file get a file of their own.
    pub(crate) is_split: bool,
    pub(crate) steps: Vec<String>,
    known_steps: HashSet<String>,
}

impl Draft {
    pub(crate) fn new() -> Self {
        let mut draft = Self::default();
        draft.service_names.unique(NOBODY);
        draft.acl_names.unique(NOBODY);
        draft
    }

    /// Adds a file to the output, such as an error page, and returns the absolute path that it will have on the nodes.
    pub fn file(&mut self, name: &str, content: impl Into<Vec<u8>>) -> String {
        self.add_file(name, content.into(), false)
    }

    /// Like [`Self::file`], for a file with passwords or keys.
    pub fn private_file(&mut self, name: &str, content: impl Into<Vec<u8>>) -> String {
        self.add_file(name, content.into(), true)
    }

    /// Adds a directory of symbolic links, whose names must be safe, and returns the path that it will have on the nodes.
    pub fn links(&mut self, name: &str, links: Vec<(String, String)>) -> String {
        let path = format!("files/{}", self.file_names.unique(name));
        for (name, target) in links {
            self.files.push(OutputFile {
                is_link: true,
                ..OutputFile::new(&format!("{path}/{name}"), target, false)
            });
        }
        format!("{INSTALL_DIRECTORY}/{path}")
    }

    fn add_file(&mut self, name: &str, content: Vec<u8>, private: bool) -> String {
        let key = (content.clone(), private);
        if let Some(same) = self.file_paths.get(&key) {
            return format!("{INSTALL_DIRECTORY}/{same}");
        }
        // The extension selects the `Content-Type`, so a number that makes the name unique goes before it.
        let (stem, extension) = name
            .rsplit_once('.')
            .filter(|(_, extension)| extension.chars().all(|it| it.is_ascii_alphanumeric()))
            .map_or((name, String::new()), |(stem, extension)| (stem, format!(".{extension}")));
        let path = format!("files/{}{extension}", self.file_names.unique(stem));
        self.files.push(OutputFile::new(&path, content, private));
        self.file_paths.insert(key, path.clone());
        format!("{INSTALL_DIRECTORY}/{path}")
    }

    /// Records a service or site that a translator cannot write, by its `listen` and `names`, so that no other gets its clients.
    pub(crate) fn leave_out(&mut self, mut service: Table) {
        service.set("clients", NOBODY, None);
        self.left_out.push(service);
    }

    /// Adds something that the user must do by hand, as an imperative sentence.
    pub fn step(&mut self, step: impl AsRef<str>) {
        let step = crate::report::notes::printable(step.as_ref());
        if self.known_steps.insert(step.clone()) {
            self.steps.push(step);
        }
    }
}

/// A file to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputFile {
    /// The path below the output directory.
    pub path: String,
    /// The bytes.
    pub content: Vec<u8>,
    /// Whether the file has a password or key, and gets mode 0600.
    pub private: bool,
    /// Whether it is a symbolic link, and `content` is its target.
    pub is_link: bool,
}

impl OutputFile {
    pub(crate) fn new(path: &str, content: impl Into<Vec<u8>>, private: bool) -> Self {
        Self { path: path.to_owned(), content: content.into(), private, is_link: false }
    }
}

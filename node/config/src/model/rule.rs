//! The rules of a site, or of a service that balances by request.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use super::{
    Auth, ByteSize, ClientRate, Compress, FallbackQuery, FallbackScript, FastCgi, HeaderEdit, HttpFile,
    ScriptPattern, Template,
};

/// The prefix of a file in a condition's list.
pub const LIST_FILE: &str = "file:";

/// A rule. The first one that matches a request routes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The conditions that a request must meet.
    pub when: Conditions,
    /// The exceptions: the rule does not match a request that meets all conditions of one of them.
    pub unless: Vec<Conditions>,
    /// The clients that the rule does not match.
    pub unless_clients: Vec<Listed<Clients>>,
    /// Whether paths are compared without regard to case.
    pub ignore_case: bool,
    /// Whether the rule's restriction holds only for the requests that the rule itself routes.
    pub first_match: bool,
    /// The service whose servers get the request, or that `health` reports on; `None` for the rule's own.
    pub service: Option<String>,
    /// Whether the rule's own servers are usually absent.
    pub on_demand: bool,
    /// The replacement for the part of the path that `path` or `path_is` matched, or for the whole path.
    pub rewrite: Option<Template>,
    /// The directory whose files are served.
    pub files: Option<PathBuf>,
    /// The names under which a file is looked up; empty for the path itself and its `index.html`.
    pub try_files: Vec<TryFile>,
    /// Media types by extension, which is in lower case.
    pub media_types: BTreeMap<String, String>,
    /// The content codings in which a file may be stored beside its original.
    pub precompressed: Vec<String>,
    /// The other directories into which symbolic links may lead.
    pub link_targets: Vec<PathBuf>,
    /// The names with a leading dot that are served.
    pub dot_files: Vec<String>,
    /// Whether a directory without an index gets a list of its entries.
    pub listing: bool,
    /// The response if there is no such file; `None` for status 404.
    pub fallback: Option<Fallback>,
    /// The scripts that run on the rule's servers, over FastCGI.
    pub scripts: Vec<ScriptPattern>,
    /// The settings of those requests.
    pub fastcgi: FastCgi,
    /// The URL to which the client is redirected.
    pub redirect: Option<Template>,
    /// The status of the redirect; `None` for 301 or 308, by the method.
    pub status: Option<u16>,
    /// The status of a fixed response.
    pub respond: Option<u16>,
    /// The body of the fixed response.
    pub text: Option<String>,
    /// The file with the body of the fixed response.
    pub file: Option<PathBuf>,
    /// Responds with 200 while at least this many servers are usable, and otherwise with 503.
    pub health: Option<u32>,
    /// The changes to the request's headers, after those of the service.
    pub request_headers: Vec<HeaderEdit>,
    /// The changes to the response's headers, after those of the service.
    pub response_headers: Vec<HeaderEdit>,
    /// A request rate limit for each client, in addition to that of the service.
    pub request_rate: Option<ClientRate>,
    /// The size limit of the body, instead of that of the service.
    pub max_body: Option<ByteSize>,
    /// The authentication, instead of that of the service.
    pub basic_auth: Option<BasicAuth>,
    /// The forward authentication, instead of that of the service.
    pub auth: Option<RuleAuth>,
    /// Whether bodies are buffered, instead of the setting of the service.
    pub buffer: Option<bool>,
    /// The same for responses.
    pub buffer_responses: Option<bool>,
    /// The compression, instead of that of the service.
    pub compress: Option<Compress>,
}

impl Rule {
    /// The conditions and exceptions.
    #[must_use]
    pub fn selector(&self) -> Selector<'_> {
        Selector {
            when: &self.when,
            unless: &self.unless,
            unless_clients: &self.unless_clients,
            ignore_case: self.ignore_case,
            restricts: self.restricts(),
        }
    }

    /// Whether the rule responds with an error.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.respond.is_some_and(|status| status >= 400)
    }

    /// Whether requests go anywhere but to the service's own servers, or get another path.
    #[must_use]
    pub fn has_action(&self) -> bool {
        !self.forwards() || self.service.is_some() || self.rewrite.is_some() || self.has_directory()
    }

    /// Whether paths name the files or scripts in a directory, on this node or on the servers.
    #[must_use]
    pub fn has_directory(&self) -> bool {
        self.files.is_some() || self.runs_scripts()
    }

    /// Whether the rule's servers get FastCGI instead of HTTP.
    #[must_use]
    pub fn runs_scripts(&self) -> bool {
        !self.scripts.is_empty()
    }

    /// Whether `scripts` has this path.
    #[must_use]
    pub fn lists_script(&self, path: &str) -> bool {
        self.scripts.iter().any(|pattern| pattern.find(path.as_bytes()).is_some())
    }

    /// The `fallback`, if it is one of `scripts`.
    #[must_use]
    pub fn fallback_script(&self) -> Option<FallbackScript<'_>> {
        let (file, query) = match self.fallback.as_ref()? {
            Fallback::File(file) => (file, None),
            Fallback::Script(file, query) => (file, Some(query)),
            Fallback::Servers => return None,
        };
        let script = match file.strip_suffix("{path}") {
            Some(path) => FallbackScript { path, has_path_info: true, query },
            None => FallbackScript { path: file, has_path_info: false, query },
        };
        self.lists_script(script.path).then_some(script)
    }

    /// Whether the rule keeps clients out. Such a rule ignores the case of paths, because many servers do.
    #[must_use]
    pub fn restricts(&self) -> bool {
        self.refuses() || self.request_rate.is_some() || self.requires_login()
    }

    /// Whether the rule itself names a password file or an authentication service.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        matches!(self.basic_auth, Some(BasicAuth::File(_))) || self.own_auth().is_some()
    }

    /// Whether the rule has keys other than conditions and actions.
    #[must_use]
    pub fn modifies(&self) -> bool {
        self.basic_auth.is_some()
            || self.auth.is_some()
            || self.request_rate.is_some()
            || self.max_body.is_some()
            || self.buffer.is_some()
            || self.buffer_responses.is_some()
            || self.compress.is_some()
            || !self.request_headers.is_empty()
            || !self.response_headers.is_empty()
    }

    /// The forward authentication that the rule itself names.
    #[must_use]
    pub fn own_auth(&self) -> Option<&Auth> {
        match &self.auth {
            Some(RuleAuth::Own(auth)) => Some(auth),
            _ => None,
        }
    }

    /// Whether requests of the rule may go to a server.
    #[must_use]
    pub fn forwards(&self) -> bool {
        let responds = self.redirect.is_some() || self.respond.is_some() || self.health.is_some();
        !responds && (self.files.is_none() || self.runs_scripts() || self.fallback == Some(Fallback::Servers))
    }

    /// Whether `rewrite` replaces the whole path, and not only the prefix that matched.
    #[must_use]
    pub fn rewrites_whole_path(&self) -> bool {
        let has_prefix = !self.when.path.is_empty() || !self.when.path_is.is_empty();
        self.rewrite.as_ref().is_some_and(|rewrite| !has_prefix || rewrite.last_capture() > 0)
    }

    /// The highest number of a group of `path_regex` that the rule uses; 0 if it uses none.
    #[must_use]
    pub fn last_capture(&self) -> u8 {
        let edits = self.request_headers.iter().chain(&self.response_headers).map(HeaderEdit::last_capture);
        let login = self.own_auth().and_then(|auth| auth.login.as_ref());
        let urls = self.rewrite.iter().chain(&self.redirect).chain(login);
        let params = self.fastcgi.params.values().flatten();
        let query = self.fallback_script().and_then(|script| script.query).map(|query| &query.text);
        let edits = edits.chain(self.try_files.iter().map(TryFile::last_capture));
        urls.chain(params).chain(query).map(Template::last_capture).chain(edits).max().unwrap_or(0)
    }

    /// The directories whose files the rule can serve, each with its key.
    pub fn directories(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let targets = self.link_targets.iter().map(|path| ("link_targets", path.as_path()));
        self.files.iter().map(|path| ("files", path.as_path())).chain(targets)
    }

    /// The files that the rule names.
    pub fn files(&self) -> impl Iterator<Item = (HttpFile, &Path)> {
        let passwords = match &self.basic_auth {
            Some(BasicAuth::File(path)) => Some((HttpFile::Passwords, path.as_path())),
            _ => None,
        };
        let page = self.file.as_deref().map(|path| (HttpFile::Page, path));
        let roots = self.directories().map(|(_, path)| (HttpFile::Root, path));
        self.selector().files().chain(passwords).chain(page).chain(roots)
    }
}

/// The keys by which a rule or a policy selects its requests.
#[derive(Clone, Copy, Debug)]
pub struct Selector<'a> {
    /// See [`Rule::when`].
    pub when: &'a Conditions,
    /// See [`Rule::unless`].
    pub unless: &'a [Conditions],
    /// See [`Rule::unless_clients`].
    pub unless_clients: &'a [Listed<Clients>],
    /// See [`Rule::ignore_case`].
    pub ignore_case: bool,
    /// See [`Rule::restricts`].
    pub restricts: bool,
}

impl<'a> Selector<'a> {
    /// The conditions, and those of each exception.
    pub fn conditions(self) -> impl Iterator<Item = &'a Conditions> {
        std::iter::once(self.when).chain(self.unless)
    }

    /// Whether a condition or an exception is on the path.
    #[must_use]
    pub fn has_path(self) -> bool {
        self.conditions().any(Conditions::has_path)
    }

    /// The entries of all lists of addresses.
    pub fn clients(self) -> impl Iterator<Item = &'a Listed<Clients>> {
        self.conditions().flat_map(|when| when.clients.iter().chain(&when.peer)).chain(self.unless_clients)
    }

    /// The files of its lists.
    pub fn files(self) -> impl Iterator<Item = (HttpFile, &'a Path)> {
        self.conditions().flat_map(Conditions::files).chain(files(ListOf::Networks, self.unless_clients))
    }
}

/// Conditions on a request. All that are set must hold; of a list, any one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Host names and their patterns, in lower case.
    pub host: Vec<Listed<String>>,
    /// Path prefixes, which match whole segments.
    pub path: Vec<Listed<String>>,
    /// Whole paths.
    pub path_is: Vec<Listed<String>>,
    /// Path suffixes.
    pub path_ends: Vec<Listed<String>>,
    /// Regular expressions for the path.
    pub path_regex: Vec<String>,
    /// Regular expressions for the path with the query.
    pub uri_regex: Vec<String>,
    /// Methods in upper case.
    pub method: Vec<String>,
    /// Conditions on headers, all of which must hold.
    pub header: Vec<HeaderCondition>,
    /// Conditions on parameters of the query, all of which must hold.
    pub query: Vec<HeaderCondition>,
    /// Client addresses.
    pub clients: Vec<Listed<Clients>>,
    /// Addresses from which the connection comes, be they those of clients or of trusted proxies.
    pub peer: Vec<Listed<Clients>>,
    /// Services that must all be short of usable servers.
    pub usable_below: Vec<UsableBelow>,
}

impl Conditions {
    /// Whether one of the conditions is on the path.
    #[must_use]
    pub fn has_path(&self) -> bool {
        [&self.path, &self.path_is, &self.path_ends].iter().any(|list| !list.is_empty())
            || !self.path_regex.is_empty()
            || !self.uri_regex.is_empty()
    }

    fn files(&self) -> impl Iterator<Item = (HttpFile, &Path)> {
        files(ListOf::Hosts, &self.host)
            .chain(files(ListOf::Paths, &self.path))
            .chain(files(ListOf::Paths, &self.path_is))
            .chain(files(ListOf::Suffixes, &self.path_ends))
            .chain(files(ListOf::Networks, &self.clients))
            .chain(files(ListOf::Networks, &self.peer))
    }
}

pub(super) fn files<T>(of: ListOf, list: &[Listed<T>]) -> impl Iterator<Item = (HttpFile, &Path)> {
    list.iter().filter_map(Listed::file).map(move |path| (HttpFile::List(of), path))
}

/// The kind of the entries in a list file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListOf {
    /// Host names.
    Hosts,
    /// Paths.
    Paths,
    /// Ends of paths.
    Suffixes,
    /// Addresses and networks.
    Networks,
}

/// An entry of a condition's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listed<T> {
    /// One value.
    Value(T),
    /// A file on each node, with one value on each line.
    File(PathBuf),
}

impl<T> Listed<T> {
    /// The value, unless the entry is a file.
    pub fn value(&self) -> Option<&T> {
        match self {
            Self::Value(value) => Some(value),
            Self::File(_) => None,
        }
    }

    /// The file, if the entry is one.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::Value(_) => None,
            Self::File(path) => Some(path),
        }
    }
}

/// A set of client addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clients {
    /// The clients that this access list permits.
    Acl(String),
    /// The clients in this network.
    Network(IpNet),
}

/// A condition on the number of servers that can take new clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsableBelow {
    /// The service whose servers are counted; `None` for the one that has the condition.
    pub service: Option<String>,
    /// The lowest number with which the condition does not hold.
    pub servers: u32,
}

/// A condition on one header, or on one parameter of the query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderCondition {
    /// The header's name, as written.
    pub name: String,
    /// The condition.
    pub test: HeaderTest,
}

/// The requirement of a [`HeaderCondition`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderTest {
    /// The header is present (`true`) or absent (`false`).
    Present(bool),
    /// The header has one of these values.
    OneOf(Vec<String>),
    /// The header's value matches this regular expression.
    Regex(String),
}

/// An entry of `try_files`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TryFile {
    /// The text after `{path}`. With a leading slash, it names the index of a directory.
    Suffix(String),
    /// This file below the root, whatever the request's path is.
    Fixed(String),
    /// A path below the root that has `{path}`, or groups of `path_regex`.
    Built(Template),
}

impl TryFile {
    /// The text after `{path}`, if the name begins with that.
    #[must_use]
    pub fn suffix(&self) -> Option<&str> {
        match self {
            Self::Suffix(suffix) => Some(suffix),
            Self::Fixed(_) | Self::Built(_) => None,
        }
    }

    /// The highest number of a group that the name uses; 0 if it uses none.
    #[must_use]
    pub fn last_capture(&self) -> u8 {
        if let Self::Built(name) = self { name.last_capture() } else { 0 }
    }
}

/// The response to a request for a file that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// This file below the root, for paths without an extension and requests that accept HTML. A script takes all
    /// requests; see [`Rule::fallback_script`].
    File(String),
    /// The same for a script that gets another query than the request's.
    Script(String, FallbackQuery),
    /// That of a server.
    Servers,
}

/// The forward authentication of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleAuth {
    /// None, even if the service has one.
    Off,
    /// With these settings.
    Own(Auth),
}

/// The authentication of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BasicAuth {
    /// None, even if the service has one.
    Off,
    /// Against this password file.
    File(PathBuf),
}

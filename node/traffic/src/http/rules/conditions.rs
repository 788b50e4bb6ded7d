//! Matches a request against the conditions of a rule or a policy.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use cygnet_config::compile_regex;
use cygnet_config::model::{
    Clients, Conditions, HeaderCondition, HeaderTest, HttpFile, ListOf, Listed, Selector, UsableBelow,
};
use regex::bytes::Regex;

use super::Resources;
use super::content::{Content, SharedContent};
use super::request::{Request, Url, decode_parameter};
use super::{Denial, ServerGroup, path};
use crate::access::{Permits, is_unix};
use crate::text_map::TextMap;

/// The request, with one reading of its path.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) request: &'a Request<'a>,
    pub(super) host: &'a [u8],
    pub(super) path: &'a [u8],
}

impl Subject<'_> {
    /// The path with the query. They are copied only if the path differs from that in the request target.
    fn uri(&self) -> Cow<'_, [u8]> {
        let query = self.request.url().unwrap_or_default().query;
        let target = self.request.target;
        let end = &target[target.len().saturating_sub(self.path.len() + query.len())..];
        if end.strip_prefix(self.path) == Some(query) {
            end.into()
        } else {
            [self.path, query].concat().into()
        }
    }
}

/// The conditions and exceptions of a rule or a policy.
#[derive(Debug)]
pub(super) struct Matcher {
    when: AllOf,
    unless: Box<[AllOf]>,
}

impl Matcher {
    pub(super) fn new(selector: Selector<'_>, resources: &mut impl Resources) -> Self {
        let Selector { when, unless, unless_clients, ignore_case, restricts } = selector;
        let clients = Conditions { clients: unless_clients.to_vec(), ..Conditions::default() };
        let exceptions = unless.iter().chain((!unless_clients.is_empty()).then_some(&clients));
        // An exception that ignored case without being asked to would let more requests in, not fewer.
        let unless = exceptions.map(|unless| AllOf::new(unless, ignore_case, resources)).collect();
        Self { when: AllOf::new(when, ignore_case || restricts, resources), unless }
    }

    /// The groups of the first expression that matches, as parts of the `original` path. `literal` is overwritten.
    pub(super) fn captures<'p>(&self, original: &'p [u8], literal: &mut Vec<u8>) -> Vec<&'p [u8]> {
        path::Reading::Literal.read(original, literal);
        let found = self.when.conditions.iter().find_map(|condition| match condition {
            Condition::PathRegex(all) => all.iter().find_map(|regex| regex.captures(literal)),
            _ => None,
        });
        let offset = |length| original.len() - path::after(original, length).len();
        let groups = found.iter().flat_map(|groups| groups.iter().skip(1).take(9));
        groups
            .map(|group| &original[group.map_or(0..0, |group| offset(group.start())..offset(group.end()))])
            .collect()
    }

    /// Whether a condition or an exception is on the path.
    pub(super) fn reads_path(&self) -> bool {
        self.unless.iter().chain([&self.when]).flat_map(|all| &all.conditions).any(Condition::is_on_path)
    }

    /// Whether a condition or an exception is on the query.
    pub(super) fn reads_query(&self) -> bool {
        let mut conditions = self.unless.iter().chain([&self.when]).flat_map(|all| &all.conditions);
        conditions.any(|condition| matches!(condition, Condition::Query(_) | Condition::UriRegex(_)))
    }

    /// Whether each condition on the path holds for one of these texts in place of the request's path.
    pub(super) fn has_paths<'t>(
        &self,
        subject: &Subject<'_>,
        texts: impl Iterator<Item = &'t [u8]> + Clone,
    ) -> bool {
        self.when.conditions.iter().filter(|condition| condition.is_on_path()).all(|condition| {
            let holds = |path| {
                matches!(condition.find(&Subject { path, ..*subject }, self.when.ignore_case), Ok(Some(_)))
            };
            texts.clone().any(holds)
        })
    }

    /// Whether an exception is certain to apply.
    pub(super) fn exempts(&self, subject: &Subject<'_>) -> bool {
        self.unless.iter().any(|unless| matches!(unless.find(subject), Ok(Some(_))))
    }

    /// If the rule matches, returns the length of the path's prefix that `path` or `path_is` matched. Fails if that cannot be
    /// decided, because skipping the rule could let the wrong client in.
    pub(super) fn find(&self, subject: &Subject<'_>) -> Result<Option<usize>, Denial> {
        let mut found = self.when.find(subject);
        for unless in &self.unless {
            if matches!(found, Ok(None)) {
                break;
            }
            found = match unless.find(subject) {
                Ok(Some(_)) => Ok(None),
                Ok(None) => found,
                Err(denial) => Err(denial),
            };
        }
        found
    }
}

/// Conditions that must all hold. Those that cost least come first.
#[derive(Debug)]
struct AllOf {
    conditions: Box<[Condition]>,
    ignore_case: bool,
}

#[derive(Debug)]
enum Condition {
    Method(Vec<String>),
    Host(List),
    PathIs(List),
    Path(List),
    PathEnds(List),
    Clients(ClientSet),
    Peer(ClientSet),
    Header(ValueTest),
    Query(ValueTest),
    PathRegex(Vec<Regex>),
    UriRegex(Vec<Regex>),
    UsableBelow(Option<Box<dyn ServerGroup>>, usize),
}

impl AllOf {
    fn new(when: &Conditions, ignore_case: bool, resources: &mut impl Resources) -> Self {
        let mut texts = |of, entries: &[Listed<String>]| {
            let own = Content::texts(of, entries.iter().filter_map(Listed::value));
            (!entries.is_empty()).then(|| List::new(of, own, entries, resources))
        };
        let mut conditions = Vec::new();
        conditions.extend((!when.method.is_empty()).then(|| Condition::Method(when.method.clone())));
        conditions.extend(texts(ListOf::Hosts, &when.host).map(Condition::Host));
        conditions.extend(texts(ListOf::Paths, &when.path_is).map(Condition::PathIs));
        conditions.extend(texts(ListOf::Paths, &when.path).map(Condition::Path));
        conditions.extend(texts(ListOf::Suffixes, &when.path_ends).map(Condition::PathEnds));
        if !when.clients.is_empty() {
            conditions.push(Condition::Clients(ClientSet::new(&when.clients, resources)));
        }
        if !when.peer.is_empty() {
            conditions.push(Condition::Peer(ClientSet::new(&when.peer, resources)));
        }
        conditions.extend(when.header.iter().map(ValueTest::new).map(Condition::Header));
        conditions.extend(when.query.iter().map(ValueTest::new).map(Condition::Query));
        let compile = |patterns: &[String]| {
            let compiled = patterns.iter().flat_map(|pattern| compile_regex(pattern, ignore_case));
            (!patterns.is_empty()).then(|| compiled.collect())
        };
        conditions.extend(compile(&when.path_regex).map(Condition::PathRegex));
        conditions.extend(compile(&when.uri_regex).map(Condition::UriRegex));
        for UsableBelow { service, servers } in &when.usable_below {
            conditions.push(Condition::UsableBelow(resources.servers(service.as_deref()), *servers as usize));
        }
        Self { conditions: conditions.into(), ignore_case }
    }

    fn find(&self, subject: &Subject<'_>) -> Result<Option<usize>, Denial> {
        let mut prefix = Ok(0);
        for condition in &self.conditions {
            match condition.find(subject, self.ignore_case) {
                Ok(None) => return Ok(None),
                Ok(Some(length)) => prefix = prefix.map(|longest: usize| longest.max(length)),
                Err(denial) => prefix = Err(denial),
            }
        }
        prefix.map(Some)
    }
}

impl Condition {
    fn is_on_path(&self) -> bool {
        matches!(
            self,
            Self::PathIs(_) | Self::Path(_) | Self::PathEnds(_) | Self::PathRegex(_) | Self::UriRegex(_)
        )
    }

    /// Like [`Matcher::find`].
    fn find(&self, subject: &Subject<'_>, ignore_case: bool) -> Result<Option<usize>, Denial> {
        let Subject { request, host, path } = *subject;
        let holds = match self {
            Self::Host(list) => {
                return list.find(|content| match content {
                    Content::Hosts(hosts) => hosts.host(host).map(|()| 0),
                    _ => None,
                });
            }
            Self::PathIs(list) => {
                return list.find_text(|paths| paths.get(path, ignore_case).map(|()| path.len()));
            }
            Self::Path(list) => return list.find_text(|paths| paths.prefix_of(path, ignore_case)),
            Self::PathEnds(list) => {
                return list.find_text(|ends| ends.has_suffix_of(path, ignore_case).then_some(0));
            }
            Self::Clients(clients) => clients.contains(request.origin.client)?,
            Self::Peer(peers) => peers.contains(request.origin.peer)?,
            // Some servers accept a method in lower case.
            Self::Method(methods) => {
                methods.iter().any(|method| method.as_bytes().eq_ignore_ascii_case(request.method))
            }
            Self::Header(test) => test.on_header(request),
            Self::Query(test) => test.on_query(request.url().unwrap_or_default())?,
            Self::PathRegex(all) => all.iter().any(|regex| regex.is_match(path)),
            Self::UriRegex(all) => {
                let uri = subject.uri();
                all.iter().any(|regex| regex.is_match(&uri))
            }
            Self::UsableBelow(group, limit) => {
                group.as_deref().is_some_and(|group| request.history.servers.usable(group) < *limit)
            }
        };
        Ok(holds.then_some(0))
    }
}

/// A condition on a header, or on a parameter of the query.
#[derive(Debug)]
struct ValueTest {
    condition: HeaderCondition,
    regex: Option<Regex>,
}

impl ValueTest {
    fn new(condition: &HeaderCondition) -> Self {
        // The parser of the configuration has compiled each expression already, so none fails here.
        let regex = match &condition.test {
            HeaderTest::Regex(pattern) => compile_regex(pattern, false).ok(),
            _ => None,
        };
        Self { condition: condition.clone(), regex }
    }

    fn on_header(&self, request: &Request<'_>) -> bool {
        let results = request.header(self.condition.name.as_bytes()).map(|value| self.holds_for(value));
        results.reduce(|one, other| one || other).unwrap_or_else(|| self.holds_if_absent())
    }

    /// Servers differ in which value of a repeated parameter they take, so all must agree.
    fn on_query(&self, url: Url<'_>) -> Result<bool, Denial> {
        let mut results =
            url.parameter(&self.condition.name).map(|value| self.holds_for(&decode_parameter(value)));
        let Some(first) = results.next() else { return Ok(self.holds_if_absent()) };
        if results.all(|other| other == first) { Ok(first) } else { Err(Denial::AmbiguousQuery) }
    }

    fn holds_for(&self, value: &[u8]) -> bool {
        match &self.condition.test {
            HeaderTest::Present(is_wanted) => *is_wanted,
            HeaderTest::OneOf(wanted) => wanted.iter().any(|one| one.as_bytes() == value),
            HeaderTest::Regex(_) => self.regex.as_ref().is_some_and(|regex| regex.is_match(value)),
        }
    }

    fn holds_if_absent(&self) -> bool {
        self.condition.test == HeaderTest::Present(false)
    }
}

/// Networks, files of networks, and access lists.
#[derive(Debug)]
pub(super) struct ClientSet {
    networks: List,
    acls: Vec<Arc<dyn Permits>>,
}

impl ClientSet {
    pub(super) fn new(entries: &[Listed<Clients>], resources: &mut impl Resources) -> Self {
        let (mut networks, mut acls) = (Vec::new(), Vec::new());
        for clients in entries.iter().filter_map(Listed::value) {
            match clients {
                Clients::Network(network) => networks.push(*network),
                Clients::Acl(name) => acls.push(resources.acl(name)),
            }
        }
        let own = Content::networks(networks.into_iter());
        Self { networks: List::new(ListOf::Networks, own, entries, resources), acls }
    }

    /// Passes on each part of the set. Several services may share a part.
    pub(super) fn for_each_list(&self, mut visit: impl FnMut(&dyn Permits)) {
        self.acls.iter().for_each(|acl| visit(&**acl));
        let files: Vec<_> = self.networks.files.iter().filter_map(|file| file.load_full()).collect();
        for content in files.iter().map(Arc::as_ref).chain([&self.networks.own]) {
            if let Content::Networks(list) = content {
                visit(list);
            }
        }
    }

    pub(super) fn contains(&self, client: SocketAddr) -> Result<bool, Denial> {
        // A client of a Unix socket has no address, and so is in no list.
        if is_unix(client) {
            return Ok(false);
        }
        let client = client.ip().to_canonical();
        let has_client = |content: &Content| matches!(content, Content::Networks(all) if all.permits(client));
        let is_listed = self.acls.iter().any(|acl| acl.permits(client))
            || self.networks.find(|content| has_client(content).then_some(0))?.is_some();
        if !is_listed && self.acls.iter().any(|acl| acl.lacks_countries() && acl.verdict(client).is_none()) {
            return Err(Denial::FileMissing);
        }
        Ok(is_listed)
    }
}

/// The entries of a condition: those in the rule itself, and those in files.
#[derive(Debug)]
struct List {
    own: Content,
    files: Box<[SharedContent]>,
}

impl List {
    fn new<T>(of: ListOf, own: Content, entries: &[Listed<T>], resources: &mut impl Resources) -> Self {
        let files =
            entries.iter().filter_map(Listed::file).map(|path| resources.file(HttpFile::List(of), path));
        Self { own, files: files.collect() }
    }

    /// The largest result of `find` over all parts of the list.
    fn find(&self, find: impl Fn(&Content) -> Option<usize>) -> Result<Option<usize>, Denial> {
        let (mut found, mut is_complete) = (find(&self.own), true);
        for file in &self.files {
            match file.load().as_deref() {
                Some(content) => found = found.max(find(content)),
                None => is_complete = false,
            }
        }
        if found.is_some() || is_complete { Ok(found) } else { Err(Denial::FileMissing) }
    }

    fn find_text(&self, find: impl Fn(&TextMap<()>) -> Option<usize>) -> Result<Option<usize>, Denial> {
        self.find(|content| match content {
            Content::Texts(texts) => find(texts),
            _ => None,
        })
    }
}

//! Matches a request against the conditions of a rule.

use std::sync::Arc;

use cygnet_config::compile_regex;
use cygnet_config::model::{
    Clients, Conditions, HeaderCondition, HeaderTest, HttpFile, ListOf, Listed, Rule,
};
use regex::bytes::Regex;

use super::Resources;
use super::content::{Content, SharedContent};
use super::request::Request;
use crate::access::{Permits, is_unix};
use crate::text_map::TextMap;

/// A list that could decide the match has never been loaded. Skipping the rule could let the wrong client in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unavailable;

/// The request, with one reading of its path.
pub(super) struct Subject<'a> {
    pub(super) request: &'a Request<'a>,
    pub(super) host: &'a [u8],
    pub(super) path: &'a [u8],
}

/// The conditions and exceptions of a rule.
#[derive(Debug)]
pub(super) struct Matcher {
    when: AllOf,
    unless: Box<[AllOf]>,
}

impl Matcher {
    pub(super) fn new(rule: &Rule, resources: &mut impl Resources) -> Self {
        let clients = Conditions { clients: rule.unless_clients.clone(), ..Conditions::default() };
        let exceptions = rule.unless.iter().chain((!rule.unless_clients.is_empty()).then_some(&clients));
        // An exception that ignored case without being asked to would let more requests in, not fewer.
        let unless = exceptions.map(|unless| AllOf::new(unless, rule.ignore_case, resources)).collect();
        Self { when: AllOf::new(&rule.when, rule.ignore_case || rule.restricts(), resources), unless }
    }

    /// If the rule matches, returns the length of the path's prefix that `path` or `path_is` matched.
    pub(super) fn find(&self, subject: &Subject<'_>) -> Result<Option<usize>, Unavailable> {
        let mut found = self.when.find(subject);
        for unless in &self.unless {
            if matches!(found, Ok(None)) {
                break;
            }
            found = match unless.find(subject) {
                Ok(Some(_)) => Ok(None),
                Ok(None) => found,
                Err(unavailable) => Err(unavailable),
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
    Clients(List, Vec<Arc<dyn Permits>>),
    Header(HeaderCondition, Option<Regex>),
    PathRegex(Vec<Regex>),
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
            let (mut networks, mut acls) = (Vec::new(), Vec::new());
            for clients in when.clients.iter().filter_map(Listed::value) {
                match clients {
                    Clients::Network(network) => networks.push(*network),
                    Clients::Acl(name) => acls.push(resources.acl(name)),
                }
            }
            let own = Content::networks(networks.into_iter());
            conditions
                .push(Condition::Clients(List::new(ListOf::Networks, own, &when.clients, resources), acls));
        }
        // The parser of the configuration has compiled each expression already, so none fails here.
        conditions.extend(when.header.iter().map(|header| match &header.test {
            HeaderTest::Regex(pattern) => {
                Condition::Header(header.clone(), compile_regex(pattern, false).ok())
            }
            _ => Condition::Header(header.clone(), None),
        }));
        if !when.path_regex.is_empty() {
            let compiled = when.path_regex.iter().flat_map(|pattern| compile_regex(pattern, ignore_case));
            conditions.push(Condition::PathRegex(compiled.collect()));
        }
        Self { conditions: conditions.into(), ignore_case }
    }

    fn find(&self, subject: &Subject<'_>) -> Result<Option<usize>, Unavailable> {
        let mut prefix = Ok(0);
        for condition in &self.conditions {
            match condition.find(subject, self.ignore_case) {
                Ok(None) => return Ok(None),
                Ok(Some(length)) => prefix = prefix.map(|longest: usize| longest.max(length)),
                Err(unavailable) => prefix = Err(unavailable),
            }
        }
        prefix.map(Some)
    }
}

impl Condition {
    /// Like [`Matcher::find`].
    fn find(&self, subject: &Subject<'_>, ignore_case: bool) -> Result<Option<usize>, Unavailable> {
        let Subject { request, host, path } = *subject;
        let holds = match self {
            Self::Host(list) => return list.find_text(|hosts| hosts.host(host).map(|()| 0)),
            Self::PathIs(list) => {
                return list.find_text(|paths| paths.get(path, ignore_case).map(|()| path.len()));
            }
            Self::Path(list) => return list.find_text(|paths| paths.prefix_of(path, ignore_case)),
            Self::PathEnds(list) => {
                return list.find_text(|ends| ends.has_suffix_of(path, ignore_case).then_some(0));
            }
            // A client of a Unix socket has no address, and so is in no list.
            Self::Clients(..) if is_unix(request.client) => false,
            Self::Clients(list, acls) => {
                let client = request.client.ip().to_canonical();
                let has_client =
                    |content: &Content| matches!(content, Content::Networks(all) if all.permits(client));
                let is_listed = acls.iter().any(|acl| acl.permits(client))
                    || list.find(|content| has_client(content).then_some(0))?.is_some();
                if !is_listed && acls.iter().any(|acl| acl.lacks_countries() && acl.verdict(client).is_none())
                {
                    return Err(Unavailable);
                }
                is_listed
            }
            // Some servers accept a method in lower case.
            Self::Method(methods) => {
                methods.iter().any(|method| method.as_bytes().eq_ignore_ascii_case(request.method))
            }
            Self::Header(HeaderCondition { name, test }, regex) => {
                let mut values = request.header(name.as_bytes());
                match test {
                    HeaderTest::Present(is_wanted) => values.next().is_some() == *is_wanted,
                    HeaderTest::OneOf(wanted) => {
                        values.any(|value| wanted.iter().any(|one| one.as_bytes() == value))
                    }
                    HeaderTest::Regex(_) => {
                        values.any(|value| regex.as_ref().is_some_and(|regex| regex.is_match(value)))
                    }
                }
            }
            Self::PathRegex(all) => all.iter().any(|regex| regex.is_match(path)),
        };
        Ok(holds.then_some(0))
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
    fn find(&self, find: impl Fn(&Content) -> Option<usize>) -> Result<Option<usize>, Unavailable> {
        let (mut found, mut is_complete) = (find(&self.own), true);
        for file in &self.files {
            match file.load().as_deref() {
                Some(content) => found = found.max(find(content)),
                None => is_complete = false,
            }
        }
        if found.is_some() || is_complete { Ok(found) } else { Err(Unavailable) }
    }

    fn find_text(&self, find: impl Fn(&TextMap<()>) -> Option<usize>) -> Result<Option<usize>, Unavailable> {
        self.find(|content| match content {
            Content::Texts(texts) => find(texts),
            _ => None,
        })
    }
}

//! Tests of a request's path, and their translation from PCRE.

use cygnet_config::model::ListOf;
use cygnet_config::{check_regex, compile_regex};
use regex::bytes::Regex;

use crate::syntax::pcre;

const LOOK_AROUNDS: [&str; 4] = ["(?!", "(?=", "(?<!", "(?<="];

#[derive(Clone, Debug)]
pub(super) struct Pattern(Regex);

impl Pattern {
    /// Keeps the groups of the pattern. Returns `None` if Cygnet lacks its syntax.
    pub(super) fn new(pattern: &str, ignores_case: bool) -> Option<Self> {
        if !pcre::is_portable(pattern) {
            return None;
        }
        // One spelling lets a `rewrite` repeat the pattern of its location.
        let pattern = pattern.strip_suffix('$').filter(|it| it.ends_with("(.*)")).unwrap_or(pattern);
        let pattern = if ignores_case { format!("(?i){pattern}") } else { pattern.to_owned() };
        check_regex(&pattern, true).and_then(|()| compile_regex(&pattern, false)).ok().map(Self)
    }

    /// Cygnet's variable for the group with this number or name.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let number = name.parse().ok().or_else(|| self.0.capture_names().position(|it| it == Some(name)))?;
        (1..self.0.captures_len().min(10)).contains(&number).then(|| format!("{{{number}}}"))
    }

    /// If this pattern only captures the path after its first slash: one that does the same for the paths of `other`.
    pub(super) fn within(&self, other: &Self) -> Option<Self> {
        let (flag, text) =
            other.0.as_str().strip_prefix("(?i)").map_or(("", other.0.as_str()), |it| ("(?i)", it));
        let rest = match text.strip_prefix("^/") {
            Some(rest) if pcre::anchored_prefix(text)?.starts_with('/') => format!("(?:{rest})"),
            _ => pcre::anchored_prefix(&format!("^{text}"))?.starts_with('.').then(|| format!(".*{text}"))?,
        };
        (self.0.as_str() == "^/(.*)").then(|| Self::new(&format!("{flag}^/({rest}.*)"), false))?
    }

    /// The text before the first group, if that group has all the rest of the path.
    pub(super) fn before_rest(&self) -> Option<String> {
        let (prefix, rest) = split_literal(self.0.as_str())?;
        let inner = if rest == "(.*)" { ".*" } else { rest.strip_prefix('(')?.strip_suffix(")$")? };
        (!inner.starts_with('?') && !inner.contains(')')).then_some(prefix)
    }

    /// The text with which all matching paths begin.
    fn prefix(&self) -> Option<String> {
        pcre::anchored_prefix(self.0.as_str())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PathTest {
    Exact(String),
    /// nginx's prefix: `/api` also matches `/apiary`.
    Prefix(String),
    /// Cygnet's prefix, without a final slash: `/api` matches `/api` and `/api/x`.
    Segments(String),
    Regex(Pattern),
}

impl PathTest {
    /// Translates a regular expression, into a simpler test if there is one. Returns `None` if Cygnet lacks its syntax.
    pub(super) fn from_regex(pattern: &str, ignores_case: bool) -> Option<Self> {
        let simple = match split_literal(pattern) {
            _ if Self::takes_all(pattern) => return Some(Self::Prefix("/".to_owned())),
            Some((path, "$")) => Some(Self::Exact(path)),
            Some((path, "" | ".*" | ".*$" | "(.*)" | "(.*)$")) => Some(Self::Prefix(path)),
            _ => None,
        };
        simple.filter(|_| !ignores_case).or_else(|| {
            let pattern = pcre::expand_lookahead(pattern).unwrap_or_else(|| pattern.to_owned());
            Pattern::new(&pattern, ignores_case).map(Self::Regex)
        })
    }

    /// Whether a regular expression matches every path.
    pub(super) fn takes_all(pattern: &str) -> bool {
        let inner = pattern.trim_start_matches('^');
        let inner = inner.strip_suffix('$').filter(|it| it.contains(['*', '+'])).unwrap_or(inner);
        matches!(inner, "" | "." | "/" | ".*" | ".+" | "(.*)" | "(.+)" | "(/.*)" | "/.*" | "/(.*)" | "/?(.*)")
    }

    /// A test that matches at least the paths of a regular expression that has no translation.
    pub(super) fn wider_than(pattern: &str, ignores_case: bool) -> Self {
        Self::replacing_look_arounds(pattern, "", ignores_case)
            .unwrap_or_else(|| Self::Prefix("/".to_owned()))
    }

    /// A test that matches at most the paths of a regular expression with look-arounds.
    pub(super) fn narrower_than(pattern: &str, ignores_case: bool) -> Option<Self> {
        Self::replacing_look_arounds(pattern, r"[^\s\S]", ignores_case)
    }

    fn replacing_look_arounds(pattern: &str, replacement: &str, ignores_case: bool) -> Option<Self> {
        let mut pattern = pattern.to_owned();
        while let Some(start) = LOOK_AROUNDS.iter().find_map(|start| pattern.find(start)) {
            let mut depth = 0;
            let end = pattern[start..].find(|character| {
                depth += i32::from(character == '(') - i32::from(character == ')');
                depth == 0
            });
            pattern.replace_range(start..end.map_or(pattern.len(), |end| start + end + 1), replacement);
        }
        Self::from_regex(&pattern, ignores_case)
    }

    /// The path or prefix.
    pub(super) fn literal(&self) -> Option<&str> {
        match self {
            Self::Exact(path) | Self::Prefix(path) | Self::Segments(path) => Some(path),
            Self::Regex(_) => None,
        }
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(own) => path == own,
            Self::Prefix(own) => path.starts_with(own),
            Self::Segments(own) => {
                path.strip_prefix(own).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Regex(pattern) => pattern.0.is_match(path.as_bytes()),
        }
    }

    /// Whether `other` matches all paths of this test. When in doubt, it does not.
    pub(super) fn implies(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(path), _)
            | (Self::Prefix(path) | Self::Segments(path), Self::Prefix(_))
            | (Self::Segments(path), Self::Segments(_)) => other.matches(path),
            (Self::Prefix(path), Self::Segments(parent)) => path != parent && other.matches(path),
            _ => self == other,
        }
    }

    /// Whether this test holds for all paths that a pattern matches. When in doubt, it does not.
    pub(super) fn follows_from(&self, pattern: &Pattern) -> bool {
        self.regex() == pattern.0.as_str()
            || pattern.prefix().is_some_and(|it| Self::Prefix(it).implies(self))
    }

    /// Whether no path matches both. When in doubt, one does.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        match (self, other, self.literal().zip(other.literal())) {
            (Self::Exact(path), test, _) | (test, Self::Exact(path), _) => !test.matches(path),
            (.., Some((one, other))) => !one.starts_with(other) && !other.starts_with(one),
            (Self::Regex(pattern), test, _) | (test, Self::Regex(pattern), _) => {
                pattern.prefix().is_some_and(|prefix| test.excludes(&Self::Prefix(prefix)))
            }
            _ => false,
        }
    }

    /// A regular expression for the same paths.
    pub(super) fn regex(&self) -> String {
        match self {
            Self::Exact(path) => format!("^{}$", escape(path)),
            Self::Prefix(path) => format!("^{}", escape(path)),
            Self::Segments(path) => format!("^{}(/|$)", escape(path)),
            Self::Regex(pattern) => pattern.0.as_str().to_owned(),
        }
    }

    /// The key and value of the condition in a rule.
    pub(super) fn condition(&self) -> (&'static str, String) {
        let is_valid = |path| cygnet_config::list_entry(ListOf::Paths, path).is_ok();
        match self {
            Self::Exact(path) if is_valid(path) => ("path_is", path.clone()),
            Self::Prefix(path) if is_valid(path) && path.ends_with('/') => ("path", path.clone()),
            Self::Segments(path) if is_valid(path) => ("path", path.clone()),
            _ => ("path_regex", self.regex()),
        }
    }
}

fn escape(text: &str) -> String {
    regex::escape(text).replace("\\-", "-")
}

/// Splits a pattern that begins with `^/` into its literal beginning and the rest.
pub(super) fn split_literal(pattern: &str) -> Option<(String, &str)> {
    let (literal, rest) = pcre::take_literal(pattern.strip_prefix('^')?);
    literal.starts_with('/').then_some((literal, rest))
}

/// A regular expression that matches where the remaining text does not begin with `literal`.
pub(super) fn not_beginning_with(literal: &str) -> Option<String> {
    let escape = |byte: u8| match byte {
        b'/' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let tokens: Vec<_> = literal.bytes().map(escape).collect();
    pcre::not_beginning_with(&tokens.iter().map(String::as_str).collect::<Vec<_>>())
}

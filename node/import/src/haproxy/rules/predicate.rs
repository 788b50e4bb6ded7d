//! Tests on one property of a request, and the relations between them.

use ipnet::IpNet;

use crate::draft::prefixes;

/// Maximum length of a regular expression in a rule, with room for its flags.
const REGEX_BYTES_MAX: usize = 8000;

/// The property that a test looks at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// The host name, without port, in lower case.
    Host,
    Path,
    /// The path with the query.
    Uri,
    Method,
    /// The whole value of the header with this name in lower case.
    Header(String),
    /// The value of the parameter with this name.
    Query(String),
    Client,
    /// The server name of a TLS connection that is passed through.
    ServerName,
    /// The protocols (ALPN) that such a connection offers.
    Protocol,
    /// Present while a backend has fewer usable servers than `below`.
    Shortage {
        backend: String,
        below: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    Exact(String),
    Prefix(String),
    /// A path and everything below it, as Cygnet's `path`.
    Below(String),
    Suffix(String),
    Regex(String),
    Present,
    Network(IpNet),
    /// A list of networks that Cygnet reads itself.
    File(String),
}

/// Holds if one of the patterns matches the field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Test {
    pub(crate) field: Field,
    /// In lower case if `ignores_case`, except for regular expressions.
    pub(crate) patterns: Vec<Pattern>,
    pub(crate) ignores_case: bool,
}

impl Field {
    pub(crate) fn has_path(&self) -> bool {
        matches!(self, Self::Path | Self::Uri)
    }

    /// The fields that an edit of this header changes.
    pub(crate) fn of_header(name: &str) -> impl Iterator<Item = Self> + use<> {
        let name = name.to_ascii_lowercase();
        (name == "host").then_some(Self::Host).into_iter().chain([Self::Header(name)])
    }
}

impl Pattern {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Exact(text) | Self::Prefix(text) | Self::Below(text) | Self::Suffix(text) => Some(text),
            _ => None,
        }
    }

    /// A text with which all matching values begin.
    pub(super) fn prefix(&self) -> String {
        match self {
            Self::Exact(text) | Self::Prefix(text) | Self::Below(text) => text.clone(),
            Self::Regex(regex) => prefixes::of_regex(regex),
            Self::Suffix(_) | Self::Present | Self::Network(_) | Self::File(_) => String::new(),
        }
    }

    fn lowered(&self) -> Self {
        match self {
            Self::Exact(text) => Self::Exact(text.to_ascii_lowercase()),
            Self::Prefix(text) => Self::Prefix(text.to_ascii_lowercase()),
            Self::Below(text) => Self::Below(text.to_ascii_lowercase()),
            Self::Suffix(text) => Self::Suffix(text.to_ascii_lowercase()),
            other => other.clone(),
        }
    }

    /// Whether this matches all that `other` matches. When in doubt, it does not.
    fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Present, _) => true,
            (Self::Prefix(wide), Self::Exact(narrow) | Self::Prefix(narrow) | Self::Below(narrow)) => {
                narrow.starts_with(wide)
            }
            (Self::Below(wide), Self::Exact(narrow) | Self::Below(narrow)) if wide == narrow => true,
            (Self::Below(wide), _) => Self::Prefix(format!("{wide}/")).includes(other),

            (Self::Suffix(wide), Self::Exact(narrow) | Self::Suffix(narrow)) => narrow.ends_with(wide),
            (Self::Network(wide), Self::Network(narrow)) => wide.contains(narrow),
            _ => self == other,
        }
    }

    /// Whether no value matches both. When in doubt, one does.
    fn excludes(&self, other: &Self) -> bool {
        let is_comparable = match (self, other) {
            (Self::Network(_), Self::Network(_)) | (Self::Suffix(_), Self::Suffix(_)) => true,
            (Self::Exact(_), any) | (any, Self::Exact(_)) => any.text().is_some(),
            (Self::Prefix(_) | Self::Below(_), Self::Prefix(_) | Self::Below(_)) => true,
            _ => false,
        };
        is_comparable && !self.includes(other) && !other.includes(self)
    }

    fn regex(&self) -> String {
        // `regex::escape` also escapes `-`, which is common in names and needs no escape outside a class.
        let escaped = |text: &str| regex::escape(text).replace("\\-", "-");
        match self {
            Self::Exact(text) => format!("^{}$", escaped(text)),
            Self::Prefix(text) => format!("^{}", escaped(text)),
            Self::Below(text) => format!("^{}(/|$)", escaped(text)),
            Self::Suffix(text) => format!("{}$", escaped(text)),
            Self::Regex(regex) => regex.clone(),
            Self::Present | Self::Network(_) | Self::File(_) => "^".to_owned(),
        }
    }
}

impl Test {
    pub(crate) fn new(field: Field, patterns: Vec<Pattern>, ignores_case: bool) -> Self {
        let has_letters = |pattern: &Pattern| match pattern.text() {
            Some(text) => text.contains(|letter: char| letter.is_ascii_alphabetic()),
            None => matches!(pattern, Pattern::Regex(_)),
        };
        let ignores_case = ignores_case && patterns.iter().any(has_letters);
        let mut test = Self { field, patterns: Vec::new(), ignores_case };
        test.extend(patterns.iter().map(|it| if ignores_case { it.lowered() } else { it.clone() }));
        test
    }

    fn extend(&mut self, patterns: impl Iterator<Item = Pattern>) {
        for pattern in patterns {
            if !self.patterns.contains(&pattern) {
                self.patterns.push(pattern);
            }
        }
    }

    /// The length of the regular expression that a rule needs for this test, if it needs one.
    fn regex_bytes(&self) -> usize {
        if matches!(self.key(), "header" | "query" | "path_regex" | "uri_regex") {
            self.regex().len()
        } else {
            0
        }
    }

    /// Splits the test into alternatives that each fit into a rule.
    pub(crate) fn split(self) -> Vec<Self> {
        if self.regex_bytes() <= REGEX_BYTES_MAX {
            return vec![self];
        }
        let longest = self.patterns.iter().map(|pattern| pattern.regex().len() + "()|".len()).max();
        let parts = self.patterns.chunks((REGEX_BYTES_MAX / longest.unwrap_or(1)).max(1));
        parts.map(|patterns| Self { patterns: patterns.to_vec(), ..self.clone() }).collect()
    }

    /// Makes this test hold also where `other` holds, if one test can express that.
    pub(crate) fn merge(&mut self, other: &Self) -> bool {
        let fits = self.field == other.field
            && self.ignores_case == other.ignores_case
            && self.key() == other.key()
            && self.patterns.len() + other.patterns.len() <= cygnet_config::LIST_ENTRIES_MAX
            && self.regex_bytes() + other.regex_bytes() <= REGEX_BYTES_MAX;
        if fits {
            self.extend(other.patterns.iter().cloned());
        }
        fits
    }

    /// Whether `other` holds whenever this holds.
    pub(crate) fn implies(&self, other: &Self) -> bool {
        let is_included = |narrow: &Pattern| {
            let narrow = if other.ignores_case { narrow.lowered() } else { narrow.clone() };
            // `[^w]` matches fewer values if it ignores case.
            let is_regex = matches!(narrow, Pattern::Regex(_)) && self.ignores_case != other.ignores_case;
            let includes = |wide: &Pattern| wide.includes(&narrow) && !(is_regex && *wide == narrow);
            other.patterns.iter().any(includes)
        };
        self.field == other.field
            && (other.ignores_case || !self.ignores_case || other.patterns == [Pattern::Present])
            && self.patterns.iter().all(is_included)
    }

    /// Whether the two never hold together.
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        // A request can have several lines of one header.
        let is_single = !matches!(&self.field, Field::Header(name) if name != "host")
            && !matches!(self.field, Field::Query(_) | Field::Protocol);
        let folds = self.ignores_case || other.ignores_case;
        let differ = |one: &Pattern, other: &Pattern| {
            if folds { one.lowered().excludes(&other.lowered()) } else { one.excludes(other) }
        };
        self.field == other.field
            && is_single
            && self.patterns.iter().all(|one| other.patterns.iter().all(|other| differ(one, other)))
    }

    /// The key of a rule that expresses this test. A rule has each key once, but for `header`.
    pub(crate) fn key(&self) -> &'static str {
        let is_plain = |pattern: &Pattern| {
            let entry = |text| cygnet_config::list_entry(cygnet_config::model::ListOf::Suffixes, text);
            pattern.text().is_some_and(|text| entry(text).is_ok() && !text.starts_with("file:"))
        };
        let key_of = |pattern: &Pattern| match pattern {
            _ if self.ignores_case || !is_plain(pattern) => "path_regex",
            Pattern::Suffix(_) => "path_ends",
            Pattern::Exact(text) if text.starts_with('/') => "path_is",
            Pattern::Below(text) if text.starts_with('/') => "path",
            Pattern::Prefix(text) if text.starts_with('/') && text.ends_with('/') => "path",
            _ => "path_regex",
        };
        match self.field {
            Field::Host | Field::ServerName => "host",
            Field::Protocol => "alpn",
            Field::Method => "method",
            Field::Header(_) => "header",
            Field::Query(_) => "query",
            Field::Client => "clients",
            Field::Uri => "uri_regex",
            Field::Shortage { .. } => "usable_below",
            Field::Path => {
                let common = |one, other| if one == other { one } else { "path_regex" };
                self.patterns.iter().map(key_of).reduce(common).unwrap_or("path_regex")
            }
        }
    }

    /// The patterns as entries of a list.
    pub(crate) fn entries(&self) -> Vec<String> {
        let entry = |pattern: &Pattern| match pattern {
            Pattern::Network(network) => network_text(network),
            Pattern::File(path) => format!("file:{path}"),
            other => other.text().unwrap_or_default().to_owned(),
        };
        self.patterns.iter().map(entry).collect()
    }

    /// One regular expression for all patterns.
    pub(crate) fn regex(&self) -> String {
        let enclose = self.patterns.len() > 1;
        let alternatives = self.patterns.iter().map(|pattern| match pattern {
            // A flag must not extend to the following alternatives.
            Pattern::Regex(regex) if enclose && regex.contains("(?") => format!("({regex})"),
            other => other.regex(),
        });
        let flags = if self.ignores_case { "(?i)" } else { "" };
        format!("{flags}{}", alternatives.collect::<Vec<_>>().join("|"))
    }
}

/// A network, or a single address without its prefix length.
pub(crate) fn network_text(network: &IpNet) -> String {
    let is_single = network.prefix_len() == network.max_prefix_len();
    if is_single { network.addr().to_string() } else { network.to_string() }
}

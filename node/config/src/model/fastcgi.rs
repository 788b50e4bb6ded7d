//! The scripts that a rule runs, and the parameters that they get over FastCGI.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use super::Template;

/// The settings of a rule's FastCGI requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastCgi {
    /// The directory of the scripts as the servers see it; `None` for the rule's `files`.
    pub root: Option<PathBuf>,
    /// The parameters that replace or add to the default ones. `None` removes one.
    pub params: BTreeMap<String, Option<Template>>,
}

impl FastCgi {
    /// The parameters with which php-fpm changes the settings of its worker.
    pub const PHP_SETTINGS: [&str; 2] = ["PHP_VALUE", "PHP_ADMIN_VALUE"];
}

/// An entry of `scripts`: a path below the rule's directory, with at most one wildcard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptPattern {
    /// The text before the wildcard, or the whole path.
    start: String,
    /// The wildcard, and the text after it.
    rest: Option<(Wildcard, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wildcard {
    /// `*`
    WithinName,
    /// `**`
    AcrossNames,
}

impl ScriptPattern {
    /// `None` if the text has several wildcards.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let Some((start, after)) = text.split_once('*') else {
            return Some(Self { start: text.to_owned(), rest: None });
        };
        let (wildcard, end) = match after.strip_prefix('*') {
            Some(end) => (Wildcard::AcrossNames, end),
            None => (Wildcard::WithinName, after),
        };
        (!end.contains('*')).then(|| Self { start: start.to_owned(), rest: Some((wildcard, end.to_owned())) })
    }

    /// If a decoded path matches, returns the part of it that the wildcard stands for.
    #[must_use]
    pub fn find<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        let after = path.strip_prefix(self.start.as_bytes())?;
        let Some((wildcard, end)) = &self.rest else { return after.is_empty().then_some(after) };
        let matched = after.strip_suffix(end.as_bytes())?;
        (*wildcard == Wildcard::AcrossNames || !matched.contains(&b'/')).then_some(matched)
    }

    /// The extension that all its scripts have.
    #[must_use]
    pub fn extension(&self) -> Option<&str> {
        let end = self.rest.as_ref().map_or(&self.start, |(_, end)| end);
        let (_, extension) = end.rsplit_once('.')?;
        (!extension.is_empty() && !extension.contains('/')).then_some(extension)
    }
}

impl fmt::Display for ScriptPattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.rest {
            None => out.write_str(&self.start),
            Some((Wildcard::WithinName, end)) => write!(out, "{}*{end}", self.start),
            Some((Wildcard::AcrossNames, end)) => write!(out, "{}**{end}", self.start),
        }
    }
}

/// The script that gets the requests for which there is no file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FallbackScript<'a> {
    /// Its path below the rule's directory.
    pub path: &'a str,
    /// Whether it gets the request's path as `PATH_INFO`.
    pub has_path_info: bool,
    /// `None` if it gets the request's query.
    pub query: Option<&'a FallbackQuery>,
}

/// The query that `fallback` gives its script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FallbackQuery {
    /// Without the `?`. Its only variables are `{path}` and groups.
    pub text: Template,
    /// Whether the request's own query follows it.
    pub keeps_rest: bool,
}

/// Formats the query as in the cluster file, with its `?`.
impl fmt::Display for FallbackQuery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.text.0.is_empty() {
            write!(out, "?{}", self.text)?;
        }
        if self.keeps_rest { Ok(()) } else { out.write_str("?") }
    }
}

//! Reads a location with `fastcgi_pass`: which file it runs, and with which parameters.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_traffic::http::files::scripts;

use super::locations::Route;
use super::patterns::PathTest;
use super::proxy::is_plain_path;
use super::variables::{self, Constants};
use crate::draft::Value;
use crate::draft::edits::{REMOVE, escape, header_value};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::report::Notes;

/// The parameters that Cygnet sends by itself, each with the values that mean the same in nginx.
const DEFAULTS: [(&str, &[&str]); 23] = [
    ("CONTENT_LENGTH", &["$content_length"]),
    ("CONTENT_TYPE", &["$content_type"]),
    ("DOCUMENT_ROOT", &["$document_root"]),
    ("DOCUMENT_URI", &["$document_uri", "$uri"]),
    ("GATEWAY_INTERFACE", &["CGI/1.1"]),
    ("HTTPS", &["$https"]),
    ("HTTP_AUTHORIZATION", &["$http_authorization"]),
    ("HTTP_PROXY", &[""]),
    ("PATH_INFO", &["$fastcgi_path_info"]),
    ("QUERY_STRING", &["$query_string", "$args"]),
    ("REDIRECT_STATUS", &["200"]),
    ("REMOTE_ADDR", &["$remote_addr"]),
    ("REMOTE_PORT", &["$remote_port"]),
    ("REMOTE_USER", &["$remote_user"]),
    ("REQUEST_METHOD", &["$request_method"]),
    ("REQUEST_SCHEME", &["$scheme"]),
    ("REQUEST_URI", &["$request_uri"]),
    ("SCRIPT_NAME", &["$fastcgi_script_name"]),
    ("SERVER_ADDR", &["$server_addr"]),
    ("SERVER_PORT", &["$server_port"]),
    ("SERVER_PROTOCOL", &["$server_protocol"]),
    ("SERVER_SOFTWARE", &["nginx/$nginx_version", "nginx"]),
    // php-fpm derives it from `PATH_INFO`.
    ("PATH_TRANSLATED", &["$document_root$fastcgi_path_info", "$document_root$fastcgi_script_name"]),
];

const NO_SCRIPT: &str = "the script has no translation; set `SCRIPT_FILENAME` to `$document_root$fastcgi_script_name`, or to one file";

/// What a location with `fastcgi_pass` runs.
pub(super) struct Program<'a> {
    pub(super) pass: &'a Statement,
    /// The script that gets all requests; `None` if each names its own.
    pub(super) fixed: Option<String>,
    /// The directory of the scripts on the servers, unless it is the location's `root` or `alias`.
    pub(super) remote: Option<String>,
    /// Whether nginx resolves the links in the path of the directory, as Cygnet does by default.
    pub(super) resolves_links: bool,
    /// Whether nginx passes on only the scripts that it finds itself.
    pub(super) tests_file: bool,
    pub(super) split: Split,
    /// Whether nginx finds no script in `/a.php/`, because its pattern needs more than a slash for `PATH_INFO`.
    pub(super) refuses_bare_slash: bool,
    /// The extensions of the scripts, without a dot. Empty if no pattern names any.
    pub(super) extensions: Vec<String>,
}

/// Where a path is divided into the script and `PATH_INFO`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Split {
    /// The whole path has to be a file.
    Nowhere,
    /// nginx passes the whole path as the script, and php-fpm may divide it.
    ByServer,
    AfterFirst,
    AfterLast,
}

impl<'a> Program<'a> {
    /// The error is the cause of the loss.
    pub(super) fn of(route: &Route<'a>, constants: &Constants) -> Result<Self, &'static str> {
        let scope = &route.scope;
        let pass = scope.own().get("fastcgi_pass").ok_or(NO_SCRIPT)?;
        let (fixed, remote) = script(route, constants).ok_or(NO_SCRIPT)?;
        let tested = scope.own().get("try_files").and_then(|it| it.args.peek().first());
        let tested = tested.map(String::as_str).or_else(|| scope.own().named("if").find_map(tested_file));
        if fixed.is_some() && tested.is_some() {
            return Err("Cygnet tests only the script that it runs; remove the test for another file");
        }
        let pattern = scope.get("fastcgi_split_path_info").map(|split| split.arg(0));
        let split = match (tested, pattern) {
            (Some("$uri" | "$request_filename"), _) | (Some(_), None) => Split::Nowhere,
            (None, None) => Split::ByServer,
            (_, Some(pattern)) if extensions(pattern).is_empty() => {
                return Err("Cygnet splits a path only after the extension of a script");
            }
            (_, Some(pattern)) if pattern.contains("+?") || pattern.contains("*?") => Split::AfterFirst,
            (_, Some(_)) => Split::AfterLast,
        };
        let patterns: Vec<_> = route.when.paths().map(PathTest::regex).collect();
        Ok(Self {
            pass,
            fixed,
            remote,
            resolves_links: filename(scope).is_some_and(|value| value.contains("realpath_root")),
            tests_file: tested.is_some(),
            split,
            refuses_bare_slash: tested.is_some() && pattern.is_some_and(|it| it.contains("(/.+)")),
            extensions: extensions(&patterns.join(" ")),
        })
    }

    /// The entries of `fastcgi.params`.
    pub(super) fn params(
        &self,
        scope: &Scope<'_>,
        constants: &Constants,
        notes: &mut Notes,
    ) -> BTreeMap<String, Value> {
        let mut params = BTreeMap::new();
        // php-fpm takes the last of several values.
        for param in scope.all(&["fastcgi_param"]) {
            let (name, value) = (param.arg(0), expand(param.arg(1), scope));
            let may_be_missing = param.has("if_not_empty");
            notes.translated(param.directive);
            if name == "SCRIPT_FILENAME"
                || DEFAULTS.iter().any(|(known, values)| *known == name && values.contains(&&*value))
            {
                params.remove(name);
                continue;
            }
            let value = match root(scope, constants) {
                Some(root) => value.replace("$document_root", &root),
                None => value,
            };
            // Only a constant may have line feeds, as in `PHP_VALUE`.
            let template = constants.text(&value, scope).map(|text| escape(&text));
            let template = template.or_else(|| constants.template(&value, scope));
            let value = match template {
                Some(template) if template.is_empty() && may_be_missing => REMOVE,
                Some(template) => header_value(name, template),
                None => {
                    notes.lost(param.directive, "the value has no translation, so the parameter is not sent");
                    REMOVE
                }
            };
            params.insert(name.to_owned(), value);
        }
        let has_path_info = scope.all(&["fastcgi_param"]).iter().any(|param| param.arg(0) == "PATH_INFO");
        if !has_path_info && matches!(self.split, Split::AfterFirst | Split::AfterLast) {
            params.insert("PATH_INFO".to_owned(), REMOVE);
        }
        scope.get("fastcgi_split_path_info").inspect(|split| notes.translated(split.directive));
        params
    }

    /// The value of `fastcgi.root` for a rule with these `files`. A link in them may lead elsewhere on the pool's machine.
    pub(super) fn root<'s>(&'s self, files: &'s str) -> Option<&'s str> {
        self.remote.as_deref().or((!self.resolves_links).then_some(files))
    }

    /// The value of `fastcgi`, unless the defaults suffice.
    pub(super) fn settings(root: Option<&str>, params: BTreeMap<String, Value>) -> Option<Value> {
        let root = root.map(|root| ("root", Value::from(root)));
        let params = (!params.is_empty()).then(|| ("params", Value::map(params)));
        let keys: Vec<_> = root.into_iter().chain(params).collect();
        (!keys.is_empty()).then(|| Value::map(keys))
    }
}

/// A value in one spelling, with the variables resolved that only save another one.
fn expand(value: &str, scope: &Scope<'_>) -> String {
    let value = value.strip_prefix('$').and_then(|name| variables::assigned(name, scope)).unwrap_or(value);
    let value = value
        .replace("${document_root}", "$document_root")
        .replace("${fastcgi_script_name}", "$fastcgi_script_name");
    value.replace("$realpath_root", "$document_root")
}

/// The location's `root`, without a final slash.
pub(super) fn root(scope: &Scope<'_>, constants: &Constants) -> Option<String> {
    let root = scope.all(&["root", "alias"]).pop().filter(|it| it.name == "root")?;
    let root = Path::new("/usr/share/nginx").join(constants.text(root.arg(0), scope)?);
    Some(root.display().to_string().trim_end_matches('/').to_owned())
}

fn filename<'a>(scope: &Scope<'a>) -> Option<&'a str> {
    let value =
        scope.all(&["fastcgi_param"]).into_iter().rfind(|param| param.arg(0) == "SCRIPT_FILENAME")?.arg(1);
    value.strip_prefix('$').and_then(|name| variables::assigned(name, scope)).or(Some(value))
}

/// Reads `SCRIPT_FILENAME` as [`Program::fixed`] and [`Program::remote`].
fn script(route: &Route<'_>, constants: &Constants) -> Option<(Option<String>, Option<String>)> {
    let scope = &route.scope;
    let mut value = expand(filename(scope)?, scope);
    if let Some(prefix) = route.groups().and_then(|pattern| pattern.before_rest()) {
        value = value.replace(&format!("{prefix}$1"), "$uri");
    }
    if value == "$request_filename" {
        return Some((None, None));
    }
    let root = root(scope, constants);
    let value = if value.contains("$document_root") {
        value.replace("$document_root", root.as_ref()?)
    } else {
        value
    };
    let unless_root = |directory: &str| {
        let directory = directory.trim_end_matches('/');
        (root.as_deref() != Some(directory))
            .then(|| if directory.is_empty() { "/" } else { directory }.to_owned())
    };
    if let Some(directory) = value.strip_suffix("$fastcgi_script_name").or(value.strip_suffix("$uri")) {
        let directory = constants.text(directory, scope).filter(|it| it.is_empty() || it.starts_with('/'))?;
        return Some((None, unless_root(&directory)));
    }
    let file = constants.text(&value, scope)?.replace("//", "/");
    let below_root =
        root.as_ref().and_then(|root| file.strip_prefix(root)).filter(|path| path.starts_with('/'));
    let (directory, path) =
        file.split_at(file.len() - below_root.map(str::len).or_else(|| Some(file.len() - file.rfind('/')?))?);
    (file.starts_with('/') && is_literal(path)).then(|| (Some(path.to_owned()), unless_root(directory)))
}

/// Whether `scripts` can name this path as it is.
pub(super) fn is_literal(path: &str) -> bool {
    is_plain_path(path)
        && !path.ends_with('/')
        && !path.contains("/.")
        && !path.contains("//")
        && !path.contains(['*', '%', ';', '\\'])
}

/// The extensions of scripts that a regular expression names.
fn extensions(regex: &str) -> Vec<String> {
    let from_dot = regex.split_once('.').map_or("", |(_, rest)| rest);
    let mut words: Vec<_> = from_dot.split(|it: char| !it.is_ascii_alphanumeric()).collect();
    words.retain(|word| scripts::extension(Path::new(&format!("a.{word}")), true) == Some(word));
    words.sort_unstable();
    words.dedup();
    words.into_iter().map(str::to_owned).collect()
}

/// The variable in `if (!-f SCRIPT) { return 404; }`, which Cygnet does by itself.
pub(super) fn tested_file(statement: &Statement) -> Option<&'static str> {
    let [response] = statement.block.statements() else { return None };
    if statement.name != "if" || response.name != "return" || response.args.peek() != ["404"] {
        return None;
    }
    match &*statement.args.peek().concat().replace("!-e", "!-f") {
        "(!-f$document_root$fastcgi_script_name)" => Some("$fastcgi_script_name"),
        "(!-f$request_filename)" => Some("$request_filename"),
        _ => None,
    }
}

//! The keys of `[[service.rule]]` and `[[site.rule]]`.

use toml::Value;
use toml::de::DeValue;

use super::{Key, Mask, Shape, Show, edits, fastcgi, forward_auth, keys, names};
use crate::limits::SERVERS_MAX;
use crate::model::{
    BasicAuth, Clients, Conditions, Fallback, HeaderCondition, HeaderTest, LIST_FILE, Listed, Rule,
    SharedFile, TryFile, UsableBelow,
};
use crate::text::bounded::TEXT_BYTES_MAX;
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::http_values::{LIST_ENTRIES_MAX, list};
use crate::values::{
    boolean, http_values as http, integer, name, name_text, request_rate, static_files, template, text_of,
};

/// Maximum number of tables in `unless`.
const EXCEPTIONS_MAX: usize = 16;

pub(super) const EXCEPTIONS: Shape = Shape::OneOrList(&Shape::Table("service.rule.unless"));
const TESTS: Shape = Shape::Map(&Shape::AnyOf(&[Shape::TEXTS, Shape::Boolean, Shape::Record(&["regex"])]));

pub(crate) const CONDITIONS: &[Key<Conditions>] = keys! {
    /// Matches the request's host, without regard to case, port or a final dot.
    /// Values: host names, patterns as in `site.names`, IP addresses, `"shared:PATH"` or `"file:/PATH"`.
    ///
    ///     host = "example.org"
    host = http::hosts, shape: Some(Shape::TEXTS);

    /// Matches a path and everything below it.
    /// Values: paths, `"shared:PATH"` or `"file:/PATH"`.
    ///
    /// `"/api"` matches `/api` and `/api/x`, but not `/apiary`. The query is not compared.
    ///
    ///     path = ["/api", "/v2"]
    path = http::paths;

    /// Matches exactly this path.
    /// Values: paths, `"shared:PATH"` or `"file:/PATH"`.
    ///
    ///     path_is = "/robots.txt"
    path_is = http::paths, shape: Some(Shape::TEXTS);

    /// Matches the end of the path.
    /// Values: suffixes, `"shared:PATH"` or `"file:/PATH"`.
    ///
    ///     path_ends = [".jpg", ".png"]
    path_ends = http::suffixes;

    /// Matches the path against a regular expression.
    /// Values: regular expressions, without look-around and back-references.
    ///
    ///     path_regex = '^/user/[0-9]+$'
    path_regex = |v| list(v, LIST_ENTRIES_MAX, http::regex), shape: Some(Shape::TEXTS);

    /// Matches the path and the query together against a regular expression.
    /// Values: as for `path_regex`.
    ///
    /// The text looks like `/search?q=a%20b`. The query is not decoded, so a client can spell it in several ways.
    /// To keep clients out by a parameter, use `query`.
    ///
    ///     uri_regex = '^/index\.php\?.*view=feed'
    uri_regex = |v| list(v, LIST_ENTRIES_MAX, http::regex), shape: Some(Shape::TEXTS);

    /// Matches the request's method.
    /// Values: methods.
    ///
    ///     method = ["PUT", "DELETE"]
    method = http::methods;

    /// Matches request headers, all of which must match.
    /// Values: a table of header names, each with a value, a list of values, `{ regex = '...' }`, `true` (present) or `false` (absent).
    ///
    /// Values are compared exactly. A header with several lines matches if one of them does.
    ///
    ///     header = { "X-Canary" = "1" }
    header, read: Some(|when, v| super::put(&mut when.header, v, http::header_conditions)),
        show: |when| by_header(when.header.iter().map(header_condition)), mask: Some(Mask::TableValues),
        shape: Some(TESTS);

    /// Matches parameters of the query, all of which must match.
    /// Values: a table of parameter names, each with a value as for `header`.
    ///
    /// Names and values are decoded first. If the values of a repeated parameter would select different rules, the status is 400.
    ///
    ///     query = { debug = "1" }
    query, read: Some(|when, v| super::put(&mut when.query, v, http::query_conditions)),
        show: |when| by_header(when.query.iter().map(header_condition)), mask: Some(Mask::TableValues),
        shape: Some(TESTS);

    /// Matches the client's address.
    /// Values: addresses, networks, names of access lists that must permit the client, `"shared:PATH"` or `"file:/PATH"`.
    ///
    ///     clients = ["10.0.0.0/8", "file:/etc/cygnet/partners.list"]
    clients = http::clients;

    /// Matches the address from which the connection comes.
    /// Values: as for `clients`.
    ///
    /// With `trusted_proxies`, this is the proxy's address, and `clients` matches the visitor's.
    /// With `accept_proxy`, it is the source in the PROXY header.
    ///
    ///     peer = ["198.51.100.0/24"]
    peer = http::clients;

    /// Matches while fewer than this many servers are usable from this node.
    /// Values: 1 to 1024, for the site's or service's own servers; or a table of other services, each with such a number.
    ///
    /// Servers that are drained or have failed their checks do not count, and neither do backups that get no clients.
    /// A server that is only blacklisted still counts.
    /// Another service is written as `usable_below = { api = 2 }`. It cannot have rules, policies, routes or `auth`.
    ///
    ///     usable_below = 2
    usable_below, read: Some(|when, v| super::put(&mut when.usable_below, v, usable_below)),
        show: |when| show_usable_below(&when.usable_below),
        shape: Some(Shape::AnyOf(&[Shape::Integer, Shape::Map(&Shape::Integer)]));
};

pub(crate) const RULE: &[Key<Rule>] = keys! {
    /// Exempts the requests that meet these conditions from the rule.
    /// Values: a table with the conditions above, all of which must hold; or a list of up to 16 such tables, of which one must.
    ///
    ///     unless = { method = ["GET", "HEAD"] }
    unless = exceptions, mask: Some(Mask::Exceptions), shape: Some(EXCEPTIONS);

    /// Exempts these clients from the rule.
    /// Values: as for `clients`.
    ///
    ///     unless_clients = "customers"
    unless_clients = http::clients, shape: Some(Shape::TEXTS);

    /// Compares paths without regard to the case of ASCII letters.
    /// Values: `true` or `false`.
    ///
    /// A rule with `auth`, `basic_auth`, `request_rate`, or `respond` from 400 on always does so, except in `unless`.
    ///
    ///     ignore_case = true
    ignore_case = boolean;

    /// Limits `respond`, `basic_auth` and `auth` to the requests for which this rule is the first that matches.
    /// Values: `true` or `false`.
    ///
    /// Otherwise they also hold for rewritten paths and for files, whichever rule routes the request (docs/reference/rules.md).
    /// Use it to hide a URL whose content is public under another one.
    ///
    ///     respond = 404
    ///     first_match = true
    first_match = boolean;

    /// Sends the request to the servers of another service.
    /// Values: the name of a service that has `balance = "request"` and no rules.
    ///
    /// That service's algorithm, cookie, retries and timeouts apply. Its access list, limits, authentication and header changes
    /// apply in addition to those of the rule's own service.
    ///
    ///     service = "api"
    service = name, default: Some("the rule's own service");

    /// Sends the request to these servers.
    /// Values: a list of addresses, as for `service.servers`.
    ///
    /// They get the algorithm and timeouts of the rule's own service. Commands show them as a service that is named
    /// after it and the rule's conditions, such as `www.example.org-api` (docs/reference/rules.md).
    ///
    ///     servers = ["10.1.0.31:9000", "10.1.0.32:9000"]
    servers;

    /// Declares that the rule's `servers` are usually absent, as `on_demand` of a server does.
    /// Values: `true` or `false`.
    ///
    ///     on_demand = true
    on_demand = boolean;

    /// Replaces the part of the path that `path` or `path_is` matched, or with `path_regex` the whole path.
    /// Values: a path, in which `{1}` to `{9}` are the groups of `path_regex`.
    ///
    /// With `path = "/api"` and `rewrite = "/"`, the server gets `/api/x?y` as `/x?y`. A whole path may have a query, which
    /// comes before the client's.
    ///
    ///     rewrite = "/"
    rewrite = template::rewrite;

    /// Serves the files in a directory (docs/web/files.md).
    /// Values: the absolute path of a directory that each node has.
    ///
    /// The part of the request's path that `path` matched is removed first.
    ///
    ///     files = "/srv/www"
    files = http::directory;

    /// The names under which `files` looks for a file, in this order.
    /// Values: up to 8 names, each `{path}` with an optional extension or index, or a file such as `"/index.html"`.
    ///
    /// Unlike `fallback`, such a file is served for every path, and without `Cache-Control`.
    /// Its name can have `{path}` or the groups of `path_regex`, as in `["/built/{1}", "/plain/{1}"]`.
    ///
    ///     files = "/srv/www"
    ///     try_files = ["{path}", "{path}.html", "{path}/index.html"]
    try_files = static_files::try_files, default: Some("the path itself, then its `index.html`; with `scripts`, its `index.php` comes before that");

    /// Sets the `Content-Type` of static files.
    /// Values: a table of extensions, each with a media type.
    ///
    /// `""` stands for the files without an extension, and `"*"` for all that are not listed.
    /// A script whose extension is listed here is served like any other file.
    ///
    ///     files = "/srv/www"
    ///     media_types = { gmi = "text/gemini" }
    media_types = static_files::media_types, shape: Some(Shape::Map(&Shape::Text));

    /// Sends `a.css.br` or `a.css.gz` for `a.css`, if the client accepts that encoding and the copy is not older.
    /// Values: `"br"`, `"gzip"`, or a list of both.
    ///
    ///     files = "/srv/www"
    ///     precompressed = ["br", "gzip"]
    precompressed = static_files::precompressed;

    /// Permits symbolic links from `files` into these directories.
    /// Values: up to 16 absolute paths of directories that each node has.
    ///
    ///     files = "/srv/app/current/public"
    ///     link_targets = ["/srv/app/shared/uploads"]
    link_targets = static_files::link_targets;

    /// Serves the files and directories with these names, although they begin with a dot.
    /// Values: up to 64 names, without directories or wildcards.
    ///
    ///     files = "/srv/mirror"
    ///     dot_files = [".treeinfo", ".discinfo"]
    dot_files = static_files::dot_files, default: Some("only `.well-known`");

    /// Lists the entries of a directory that has no index.
    /// Values: `true` or `false`.
    ///
    /// A client sees only the entries that it could fetch.
    ///
    ///     files = "/srv/mirror"
    ///     listing = true
    listing = boolean;

    /// The response if `files` has no such file.
    /// Values: a file below that directory, for paths without an extension and requests that accept `text/html`; or `"servers"`.
    ///
    /// A file that `scripts` lists runs, for every path and method. `"/index.php{path}"` also passes the path as `PATH_INFO`,
    /// and `"/index.php?q={path}"` in the query (docs/reference/fastcgi.md).
    ///
    ///     files = "/srv/www"
    ///     fallback = "/index.html"
    fallback = static_files::fallback, default: Some("status 404");

    /// Runs these scripts on the rule's servers, which get FastCGI instead of HTTP (docs/web/php.md).
    /// Values: paths below the directory, each with at most one wildcard: `*` within a name, or `**` across directories.
    ///
    /// With `files`, a script runs only if it is a regular file there. Without `files`, Cygnet does not check
    /// that the script exists, and `fastcgi` needs a `root`.
    /// What follows the script in the request's path is its `PATH_INFO`.
    ///
    ///     files = "/var/www/wordpress"
    ///     scripts = ["/*.php", "/wp-admin/**.php"]
    scripts = fastcgi::scripts;

    /// Changes the parameters that `scripts` get (docs/reference/fastcgi.md).
    /// Values: a table with `root`, the directory as the servers see it; and `params`, a table of names, each with a text or `false`.
    ///
    /// A text may have variables, and `false` removes a parameter. The texts are treated as secrets: only operators see them.
    ///
    ///     scripts = ["/index.php"]
    ///     fastcgi = { root = "/var/www/html", params = { APP_ENV = "production" } }
    fastcgi = fastcgi::settings, default: Some("`root` is `files`, with its symbolic links resolved"),
        shape: Some(fastcgi::SHAPE), mask: Some(Mask::Params);

    /// Redirects the client.
    /// Values: a URL or an absolute path, which may have variables (docs/reference/rules.md).
    ///
    ///     redirect = "https://www.example.org{uri}"
    redirect = template::location;

    /// The status of the redirect.
    /// Values: 301, 302, 303, 307 or 308.
    ///
    ///     redirect = "/maintenance"
    ///     status = 302
    status = redirect_status, default: Some("301 for GET and HEAD; 308 for other methods");

    /// Responds with this status, without contacting a server.
    /// Values: 200 to 599.
    ///
    /// The body is `text`, `file`, or the page for this status in `pages`. From 400 on, the rule is a restriction (docs/reference/rules.md).
    ///
    ///     respond = 403
    respond = |v| integer(v, 200..=599_u16, "status");

    /// The body of the response, as `text/plain`.
    /// Values: a text.
    ///
    ///     respond = 200
    ///     text = "User-agent: *\n"
    text = |v| text_of(v, TEXT_BYTES_MAX, "\"closed\"");

    /// The file with the body of the response.
    /// Values: `"shared:PATH"` or the absolute path of a file of at most 1 MiB, whose extension selects the `Content-Type`.
    ///
    ///     respond = 503
    ///     file = "/etc/cygnet/maintenance.html"
    file = http::file;

    /// Responds with status 200 while the service has usable servers, and otherwise with 503.
    /// Values: `true`, or the number of servers that must be usable.
    ///
    /// Servers that are down, drained or blacklisted do not count. With `service`, the servers of that service count.
    ///
    ///     health = true
    health = health, shape: Some(Shape::AnyOf(&[Shape::Boolean, Shape::Integer]));

    /// Changes request headers, after the changes of the service.
    /// Values: as for `service.http.request_headers`.
    ///
    ///     request_headers = { "X-Forwarded-Prefix" = "/api" }
    request_headers, read: Some(|rule, v| super::put(&mut rule.request_headers, v, edits::of_request)),
        show: |rule| edits::show(&rule.request_headers), mask: Some(Mask::TableValues),
        shape: Some(edits::SHAPE);

    /// Changes response headers, after the changes of the service.
    /// Values: as for `service.http.request_headers`.
    ///
    ///     response_headers = { "Cache-Control" = "no-store" }
    response_headers, read: Some(|rule, v| super::put(&mut rule.response_headers, v, edits::of_response)),
        show: |rule| edits::show(&rule.response_headers), shape: Some(edits::SHAPE);

    /// Limits the rate of each client's requests that match this rule, in addition to the limit of the service.
    /// Values: as for `service.http.request_rate`.
    ///
    ///     request_rate = "5/1m"
    request_rate = request_rate;

    /// Limits the size of the request's body, instead of the limit of the service.
    /// Values: as for `service.http.max_body`.
    ///
    ///     max_body = "2GiB"
    max_body = http::size, shape: Some(Shape::TEXT_OR_INTEGER);

    /// Requires a user and password from this file, instead of the file of the service.
    /// Values: as for `service.http.basic_auth`, or `false` to require none.
    ///
    ///     basic_auth = "/etc/cygnet/admins.htpasswd"
    basic_auth = http::basic_auth, shape: Some(Shape::TEXT_OR_FALSE);

    /// Lets another service decide whether the request may pass, instead of the one in `http.auth`.
    /// Values: as for `service.http.auth`, or `false` for none.
    ///
    ///     auth = false
    auth = forward_auth::of_rule, shape: Some(Shape::AnyOf(&[forward_auth::SHAPE, Shape::False]));

    /// Reads the whole body before a server is selected.
    /// Values: `true` or `false`.
    ///
    ///     buffer = false
    buffer = boolean, default: Some("the service's `http.buffer`; `true` with `scripts`");

    /// Stores the part of a response that a slow client has not taken yet.
    /// Values: `true` or `false`.
    ///
    ///     buffer_responses = false
    buffer_responses = boolean, default: Some("the service's `http.buffer_responses`; `true` with `scripts`");

    /// Compresses the response with gzip.
    /// Values: as for `service.http.compress`.
    ///
    ///     compress = false
    compress = http::compress, default: Some("the service's `http.compress`"), shape: Some(Shape::TEXTS_OR_BOOLEAN);
};

pub(super) fn exceptions(value: &DeValue<'_>) -> Result<Vec<Conditions>, Fault> {
    list(value, EXCEPTIONS_MAX, exception)
}

fn exception(value: &DeValue<'_>) -> Result<Conditions, Fault> {
    let remedy = "write unless = { path = \"/public\" }";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    let mut conditions = Conditions::default();
    for (key, value) in table {
        let key: &str = key.get_ref();
        let read = CONDITIONS.iter().find(|known| known.name == key).and_then(|known| known.read);
        let read = read.ok_or_else(|| {
            let known = names(CONDITIONS).join(", ");
            Fault::new(format!("unknown condition `{}`", shortened(key)), format!("known here: {known}"))
        })?;
        read(&mut conditions, value.get_ref())?;
    }
    if conditions == Conditions::default() {
        return Err(Fault::new("an exception without conditions exempts every request", remedy));
    }
    Ok(conditions)
}

fn redirect_status(value: &DeValue<'_>) -> Result<u16, Fault> {
    let status = integer(value, 301..=308, "status").ok().filter(|status| !(304..=306).contains(status));
    status.ok_or_else(|| Fault::new("not the status of a redirect", "write 301, 302, 303, 307 or 308"))
}

fn health(value: &DeValue<'_>) -> Result<u32, Fault> {
    match value.as_bool() {
        Some(true) => Ok(1),
        _ => integer(value, 1..=SERVERS_MAX as u32, "number of servers"),
    }
}

fn usable_below(value: &DeValue<'_>) -> Result<Vec<UsableBelow>, Fault> {
    let number = |value| integer(value, 1..=SERVERS_MAX as u32, "number of servers");
    let Some(table) = value.as_table() else {
        return Ok(vec![UsableBelow { service: None, servers: number(value)? }]);
    };
    if table.is_empty() {
        return Err(Fault::new("the table names no service", "write usable_below = { api = 2 }"));
    }
    let mut all = Vec::new();
    for (service, servers) in table {
        let service: &str = service.get_ref();
        name_text(service)?;
        all.push(UsableBelow { service: Some(service.to_owned()), servers: number(servers.get_ref())? });
    }
    all.sort_by(|one, other| one.service.cmp(&other.service));
    Ok(all)
}

fn show_usable_below(all: &[UsableBelow]) -> Option<Value> {
    match all {
        [UsableBelow { service: None, servers }] => servers.show(),
        _ => by_header(all.iter().filter_map(|it| Some((it.service.as_ref()?, it.servers.show())))),
    }
}

fn by_header<'h>(entries: impl Iterator<Item = (&'h String, Option<Value>)>) -> Option<Value> {
    let table: toml::Table = entries.filter_map(|(name, value)| Some((name.clone(), value?))).collect();
    (!table.is_empty()).then(|| table.into())
}

fn header_condition(HeaderCondition { name, test }: &HeaderCondition) -> (&String, Option<Value>) {
    let value = match test {
        HeaderTest::Present(is_present) => is_present.show(),
        HeaderTest::OneOf(values) => values.show(),
        HeaderTest::Regex(pattern) => by_header([(&"regex".to_owned(), pattern.show())].into_iter()),
    };
    (name, value)
}

impl Show for TryFile {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Suffix(suffix) => Some(format!("{{path}}{suffix}").into()),
            Self::Fixed(file) => Some(file.as_str().into()),
            Self::Built(name) => name.show(),
        }
    }
}

impl Show for Fallback {
    fn show(&self) -> Option<Value> {
        match self {
            Self::File(path) => path.show(),
            Self::Script(path, query) => format!("{path}{query}").show(),
            Self::Servers => Some("servers".into()),
        }
    }
}

impl Show for Conditions {
    fn show(&self) -> Option<Value> {
        let entries = CONDITIONS.iter().filter_map(|key| Some((key.name.to_owned(), (key.show)(self)?)));
        Some(Value::Table(entries.collect()))
    }
}

impl<T: Show> Show for Listed<T> {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Value(value) => value.show(),
            Self::File(path) if SharedFile::of(path).is_some() => path.show(),
            Self::File(path) => Some(format!("{LIST_FILE}{}", path.display()).into()),
        }
    }
}

impl Show for Clients {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Acl(name) => name.show(),
            Self::Network(network) => network.to_string().show(),
        }
    }
}

impl Show for BasicAuth {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Off => false.show(),
            Self::File(path) => path.show(),
        }
    }
}

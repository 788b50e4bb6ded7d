//! Translates `use-fcgi-app` into the keys with which the rules of a backend run scripts.

use std::collections::BTreeMap;

use super::server::Server;
use crate::draft::edits::{REMOVE, escape, header_value};
use crate::draft::{ANY_BODY, Table, Value};
use crate::haproxy::read::{Config, Line, Section};
use crate::haproxy::translation::Translation;

/// The expressions of `path-info` that end the script's name with `.php`.
const PHP_PATHS: [&str; 3] = [r"^(/.+\.php)(/.*)?$", r"^(/.+?\.php)(/.*)?$", r"^(/.+\.php)"];

/// The keys of a rule that only a forwarded request has a use for.
const FORWARDING: [&str; 6] = ["service", "rewrite", "request_headers", "buffer", "max_body", "compress"];

/// The keys of an HTTP check that a FastCGI check lacks.
const OF_HTTP_CHECKS: [&str; 7] =
    ["method", "host", "http_version", "headers", "default_headers", "user", "password"];

/// The application of a backend, and the line that names it.
fn application<'a>(config: &'a Config, backend: &'a Section) -> Option<(&'a Section, &'a Line)> {
    let line = backend.last("use-fcgi-app")?;
    Some((config.section("fcgi-app", line.word(1)).filter(|it| it.last("docroot").is_some())?, line))
}

/// Reports the servers that would get the wrong protocol: in Cygnet, the rule decides it for all.
pub(super) fn judge_servers(cx: &mut Translation<'_>, backend: &Section, servers: &[Server<'_>]) {
    let has_application = application(cx.config, backend).is_some();
    for server in servers.iter().filter(|it| (it.options.value("proto") == Some("fcgi")) != has_application) {
        let cause = "the servers of a backend get FastCGI exactly if it has `use-fcgi-app`, so this one cannot respond";
        cx.notes.broken(server.line.id, cause);
    }
}

/// Turns the HTTP check of a backend with an application into the FastCGI request that HAProxy makes of it.
pub(super) fn convert_check(cx: &mut Translation<'_>, backend: &Section, service: &mut Table) {
    let Some((app, _)) = application(cx.config, backend) else { return };
    let Some(check) = service.table_mut("check").filter(|check| check.texts("type") == ["http"]) else {
        return;
    };
    let path = check.texts("path").first().map_or("/", |path| *path).to_owned();
    let index = app.last("index").filter(|_| path.ends_with('/')).map_or("", |line| line.word(1));
    // Any other path is the ping of php-fpm, which is no file.
    let names_script = path.contains(".php") || !index.is_empty();
    let root = app.last("docroot").filter(|_| names_script).map_or("", |line| line.word(1));
    check.set("type", "fastcgi", None).set(
        "path",
        format!("{}{path}{index}", root.trim_end_matches('/')),
        None,
    );
    check.items.retain(|(key, _)| !OF_HTTP_CHECKS.contains(&key.as_str()));
    for source in check.sources.clone() {
        cx.notes.different(source, "the check is a GET request without headers");
    }
}

/// Completes a rule that leads to a backend, if that has an application.
pub(crate) fn add(cx: &mut Translation<'_>, backend: &Section, rule: &mut Table) {
    let Some((app, line)) = application(cx.config, backend) else { return };
    let notes = &mut *cx.notes;
    for source in [line, &app.head].into_iter().chain(backend.all("filter fcgi-app")) {
        source.ignore_all();
        notes.translated(source.id);
    }
    notes.different(app.head.id, "only paths with `.php` reach the servers, and none below a directory with a dot in its name; list others in `scripts`");
    let mut names = vec!["{path}".to_owned()];
    let mut root = "";
    let mut params = BTreeMap::new();
    // HAProxy withholds these, unless `pass-header` names them.
    for name in ["HTTP_AUTHORIZATION", "HTTP_PROXY_AUTHORIZATION"] {
        params.insert(name.to_owned(), REMOVE);
    }
    for line in app.own() {
        notes.translated(line.id);
        match (line.word(0), line.peek().len()) {
            ("docroot", _) => root = line.word(1),
            ("index", _) if line.word(1).ends_with(".php") => {
                names.push(format!("{{path}}/{}", line.word(1)));
            }
            ("path-info", _) if PHP_PATHS.contains(&line.word(1)) => {
                if !line.word(1).ends_with('$') {
                    params.insert("PATH_INFO".to_owned(), REMOVE);
                }
            }
            ("path-info", _) => notes.lost(line.id, "Cygnet ends the name of the script at the first `.php`"),
            ("pass-header", 2) => {
                _ = params.remove(&format!("HTTP_{}", line.word(1).to_ascii_uppercase().replace('-', "_")));
            }
            ("set-param", _) if line.word(1) == "SCRIPT_FILENAME" => {
                // The scripts that the paths name may never have run.
                notes.closed(
                    line.id,
                    "Cygnet runs only the script that the path names, so these requests get status 501",
                );
                rule.items.retain(|(key, _)| !FORWARDING.contains(&key.as_str()));
                rule.set("respond", 501_u16, [line.id]);
                return;
            }
            ("set-param", 3) if !line.word(2).contains('%') => {
                params.insert(line.word(1).to_owned(), header_value(line.word(1), escape(line.word(2))));
            }
            ("set-param", _) => {
                notes.lost(
                    line.id,
                    "only a constant without a condition has a translation, so the parameter is not sent",
                );
                params.insert(line.word(1).to_owned(), REMOVE);
            }
            ("log-stderr" | "option" | "no" | "acl", _) => line.ignore_all(),
            _ => notes.lost(line.id, "the importer has no translation for this line of an application"),
        }
    }
    let mut settings = vec![("root", Value::from(root))];
    settings.extend((!params.is_empty()).then(|| ("params", Value::map(params))));
    rule.set("scripts", vec!["**.php"], [line.id]).set("try_files", names, None);
    rule.set("fastcgi", Value::map(settings), [app.head.id]).set("max_body", ANY_BODY, None);
}

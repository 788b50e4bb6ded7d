//! Translates text with nginx's variables into a template of Cygnet.

use super::patterns::Pattern;
use crate::draft::edits::escape;
use crate::nginx::scope::Scope;
use crate::nginx::tree::{Block, Statement};

/// The values that are the same for all requests of one server on one port.
#[derive(Clone, Debug)]
pub(super) struct Constants {
    pub(super) is_tls: bool,
    /// `None` if the addresses have different ports.
    pub(super) port: Option<u16>,
    pub(super) server_name: String,
    /// Whether `set_real_ip_from` has become `trusted_proxies`.
    pub(super) trusts_proxies: bool,
    /// The variables of the maps whose case is being translated, with their values.
    pub(super) cases: Vec<(String, String)>,
}

impl Constants {
    /// The text that a variable stands for, which may have further variables.
    fn assigned<'s>(&'s self, name: &str, scope: &Scope<'s>) -> Option<&'s str> {
        let case = self.cases.iter().find(|(known, _)| known == name);
        case.map(|(_, value)| value.as_str())
            .or_else(|| assigned(name, scope))
            .or_else(|| self.mapped(name, scope))
    }

    /// The value of a `map` of the scheme or the port.
    fn mapped<'s>(&self, name: &str, scope: &Scope<'s>) -> Option<&'s str> {
        let map = definition(name, scope).filter(|it| it.name == "map")?;
        let source =
            map.arg(0).strip_prefix('$').filter(|it| matches!(*it, "scheme" | "https" | "server_port"))?;
        let has_patterns = map.block.statements().iter().any(|entry| entry.name.starts_with('~'));
        let key = self.value(source, scope).filter(|_| !has_patterns)?;
        let entry = map.block.statements().iter().find(|entry| entry.name.eq_ignore_ascii_case(&key));
        Some(entry.or(map.block.get("default")).map_or("", |entry| entry.arg(0)))
    }

    pub(super) fn value(&self, name: &str, scope: &Scope<'_>) -> Option<String> {
        let by_tls = |with: &str, without: &str| Some(if self.is_tls { with } else { without }.to_owned());
        match name {
            "scheme" => by_tls("https", "http"),
            "https" => by_tls("on", ""),
            "server_port" => self.port.map(|port| port.to_string()),
            "server_name" => Some(self.server_name.clone()),
            "ssl_client_verify" if scope.get("ssl_verify_client")?.arg(0) == "on" => by_tls("SUCCESS", ""),
            // Cygnet accepts no early data.
            "ssl_early_data" => Some(String::new()),
            _ => self.assigned(name, scope).filter(|value| !value.contains('$')).map(str::to_owned),
        }
    }

    /// Returns `None` if a variable has no equivalent.
    pub(super) fn template(&self, text: &str, scope: &Scope<'_>) -> Option<String> {
        self.template_with(text, scope, None)
    }

    /// Like [`Self::template`], with the groups of the pattern that nginx has matched last.
    pub(super) fn template_with(
        &self,
        text: &str,
        scope: &Scope<'_>,
        groups: Option<&Pattern>,
    ) -> Option<String> {
        // A variable may stand for others, but the groups and the path can have changed since it was set.
        let text = substitute(text, str::to_owned, |name| match self.assigned(name, scope) {
            Some(value) if groups.is_none() && !value.contains("$uri") => {
                substitute(value, str::to_owned, |inner| Some(format!("${{{inner}}}")))
            }
            _ => Some(format!("${{{name}}}")),
        })?;
        let text = text.replace("${query_string}", "${args}").replace("${is_args}${args}", "${is_args_args}");
        let has_certificates = self.is_tls && scope.enabled("ssl_verify_client").is_some();
        let template = substitute(&text, escape, |name| {
            let variable = match name {
                "host" => "{host}",
                // This map only fills in for a missing `Host`.
                _ if map_default(name, ("$http_host", "$http_host"), scope) == Some("$host") => {
                    "{header.host}"
                }
                "request_id" => "{request_id}",
                // `{scheme}` would follow the `X-Forwarded-Proto` of a trusted proxy.
                "scheme" if !self.trusts_proxies => "{scheme}",
                "request_uri" => "{uri}",
                "uri" | "document_uri" => "{path}",
                "is_args_args" => "{query}",
                "remote_addr" | "proxy_protocol_addr" => "{client}",
                "remote_port" | "proxy_protocol_port" => "{client_port}",
                "ssl_client_s_dn" if has_certificates => "{client_subject}",
                "ssl_client_i_dn" if has_certificates => "{client_issuer}",
                "ssl_client_serial" if has_certificates => "{client_serial}",
                _ => {
                    return groups
                        .and_then(|pattern| pattern.variable(name))
                        .or_else(|| of_auth_response(name, scope))
                        .or_else(|| self.value(name, scope).map(|value| escape(&value)))
                        .or_else(|| of_request(name, scope));
                }
            };
            Some(variable.to_owned())
        });
        template.filter(|template| !template.contains(char::is_control))
    }

    /// Returns `None` if the text differs between requests.
    pub(super) fn text(&self, text: &str, scope: &Scope<'_>) -> Option<String> {
        substitute(text, str::to_owned, |name| self.value(name, scope))
    }
}

/// A header, cookie or parameter of the request, unless the file defines a variable of that name.
fn of_request(name: &str, scope: &Scope<'_>) -> Option<String> {
    let variable = match name.split_once('_')? {
        ("http", header) => format!("{{header.{}}}", header.to_ascii_lowercase().replace('_', "-")),
        ("cookie", cookie) => format!("{{cookie.{cookie}}}"),
        ("arg", parameter) => format!("{{query.{parameter}}}"),
        _ => return None,
    };
    (!is_defined(name, scope)).then_some(variable)
}

/// Whether `set`, `map` or a similar directive gives the variable a value.
pub(super) fn is_defined(name: &str, scope: &Scope<'_>) -> bool {
    let mut sets = scope.blocks().flat_map(|block| block.named("set").chain(block.conditional_sets()));
    sets.any(|set| set.arg(0).strip_prefix('$') == Some(name)) || definition(name, scope).is_some()
}

/// The `map`, `geo` or `split_clients` of a variable.
pub(super) fn definition<'a>(name: &str, scope: &Scope<'a>) -> Option<&'a Statement> {
    let mut all = scope.blocks().flat_map(|block| block.any_of(&["map", "geo", "split_clients"]));
    all.find(|it| it.args.peek().last().and_then(|last| last.strip_prefix('$')) == Some(name))
}

/// The value for a missing header, if `variable` is a `map` of `source` that gives `otherwise` for any other.
pub(super) fn map_default<'a>(
    variable: &str,
    (source, otherwise): (&str, &str),
    scope: &Scope<'a>,
) -> Option<&'a str> {
    let map = definition(variable, scope)?;
    let has_further_entries =
        map.block.statements().iter().any(|entry| !matches!(&*entry.name, "" | "default"));
    if map.arg(0) != source
        || has_further_entries
        || map.block.get("default").map_or("", |it| it.arg(0)) != otherwise
    {
        return None;
    }
    Some(map.block.get("")?.arg(0))
}

/// The `auth_request_set` of a variable.
pub(super) fn set_by_auth<'a>(name: &str, scope: &Scope<'a>) -> Option<&'a Statement> {
    scope.all(&["auth_request_set"]).into_iter().rfind(|set| set.arg(0).strip_prefix('$') == Some(name))
}

fn of_auth_response(name: &str, scope: &Scope<'_>) -> Option<String> {
    let header = set_by_auth(name, scope)?.arg(1).strip_prefix("$upstream_http_")?;
    if scope.enabled("auth_request").is_none() {
        return Some(String::new());
    }
    let is_name = header.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    is_name.then(|| format!("{{auth.{}}}", header.to_ascii_lowercase().replace('_', "-")))
}

/// The value of a variable that is `set` once, and without a condition.
pub(super) fn assigned<'a>(name: &str, scope: &Scope<'a>) -> Option<&'a str> {
    let sets_name = |set: &&Statement| set.arg(0).strip_prefix('$') == Some(name);
    let mut conditional = scope.blocks().flat_map(Block::conditional_sets);
    let sets: Vec<_> = scope.blocks().flat_map(|block| block.named("set")).filter(sets_name).collect();
    match sets[..] {
        [set] if set_by_auth(name, scope).is_none() && !conditional.any(|set| sets_name(&set)) => {
            Some(set.arg(1))
        }
        _ => None,
    }
}

/// Replaces each `$name` and `${name}`, and passes the other text through `literal`.
pub(super) fn substitute(
    mut text: &str,
    literal: impl Fn(&str) -> String,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once('$') {
        let end = if after.starts_with(|it: char| it.is_ascii_digit()) {
            1
        } else {
            after.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(after.len())
        };
        let (name, rest) =
            after.strip_prefix('{').map_or(Some(after.split_at(end)), |it| it.split_once('}'))?;
        result.extend([literal(before), variable(name)?]);
        text = rest;
    }
    Some(result + &literal(text))
}

//! Translates text with nginx's variables into a template of Cygnet.

use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;

/// Stands for `$http_host`, which has a port only if the client names one. A rule for each of the two cases replaces it.
pub(super) const HOST_HEADER: &str = "{host}{port}";

/// The values that are the same for all requests of one server on one port.
#[derive(Clone, Debug)]
pub(super) struct Constants {
    pub(super) is_tls: bool,
    /// `None` if the addresses have different ports.
    pub(super) port: Option<u16>,
    pub(super) server_name: String,
}

impl Constants {
    pub(super) fn value(&self, name: &str, scope: &Scope<'_>) -> Option<String> {
        let by_tls = |with: &str, without: &str| Some(if self.is_tls { with } else { without }.to_owned());
        match name {
            "scheme" => by_tls("https", "http"),
            "https" => by_tls("on", ""),
            "server_port" => self.port.map(|port| port.to_string()),
            "server_name" => Some(self.server_name.clone()),
            "ssl_client_verify" if scope.get("ssl_verify_client")?.arg(0) == "on" => by_tls("SUCCESS", ""),
            _ => assigned(name, scope),
        }
    }

    /// Returns `None` if a variable has no equivalent.
    pub(super) fn template(&self, text: &str, scope: &Scope<'_>) -> Option<String> {
        let escape = |text: &str| text.replace('{', "{{").replace('}', "}}");
        let text =
            text.replace("$is_args$args", "$is_args_args").replace("$is_args$query_string", "$is_args_args");
        let has_certificates = self.is_tls && scope.enabled("ssl_verify_client").is_some();
        let template = substitute(&text, escape, |name| {
            let variable = match name {
                "host" => "{host}",
                "http_host" => HOST_HEADER,
                "scheme" => "{scheme}",
                "request_uri" => "{uri}",
                "uri" | "document_uri" => "{path}",
                "is_args_args" => "{query}",
                "remote_addr" | "proxy_protocol_addr" => "{client}",
                "remote_port" | "proxy_protocol_port" => "{client_port}",
                "ssl_client_s_dn" if has_certificates => "{client_subject}",
                "ssl_client_i_dn" if has_certificates => "{client_issuer}",
                "ssl_client_serial" if has_certificates => "{client_serial}",
                _ => return self.value(name, scope).map(|value| escape(&value)),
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

/// The value of a variable that is `set` once, to a constant and without a condition.
fn assigned(name: &str, scope: &Scope<'_>) -> Option<String> {
    let sets_name = |set: &&Statement| set.arg(0).strip_prefix('$') == Some(name);
    let mut conditional =
        scope.blocks().flat_map(|block| block.named("if")).flat_map(|it| it.block.named("set"));
    let sets: Vec<_> = scope.blocks().flat_map(|block| block.named("set")).filter(sets_name).collect();
    match sets[..] {
        [set] if !set.arg(1).contains('$') && !conditional.any(|set| sets_name(&set)) => {
            Some(set.arg(1).to_owned())
        }
        _ => None,
    }
}

/// Replaces each `$name` and `${name}`, and passes the other text through `literal`.
fn substitute(
    mut text: &str,
    literal: impl Fn(&str) -> String,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once('$') {
        let end = after.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(after.len());
        let (name, rest) =
            after.strip_prefix('{').map_or(Some(after.split_at(end)), |it| it.split_once('}'))?;
        result.extend([literal(before), variable(name)?]);
        text = rest;
    }
    Some(result + &literal(text))
}

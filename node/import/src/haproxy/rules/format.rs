//! Translates a value in HAProxy's log format into text with Cygnet's variables.

use super::Scope;
use crate::haproxy::values::{call, chain};

/// A value, and how it differs from HAProxy's.
pub(super) struct Template {
    pub(super) text: String,
    pub(super) difference: Option<&'static str>,
}

pub(super) fn escape(text: &str) -> String {
    text.replace('{', "{{").replace('}', "}}")
}

/// The error completes "Cygnet has no variable for ...".
pub(super) fn translate(scope: &Scope<'_, '_>, format: &str) -> Result<Template, String> {
    let mut template = Template { text: String::new(), difference: None };
    let mut rest = format;
    while let Some((before, after)) = rest.split_once('%') {
        template.text.push_str(&escape(before));
        let (is_quoted, after) = after.strip_prefix("{+Q}").map_or((false, after), |after| (true, after));
        let (expression, after) = if let Some(after) = after.strip_prefix('%') {
            ("str(%)", after)
        } else if let Some(inner) = after.strip_prefix('[') {
            inner.split_once(']').ok_or("an unclosed `%[`")?
        } else {
            after.split_at(after.find(|next: char| !next.is_ascii_alphabetic()).unwrap_or(after.len()))
        };
        let expression = scope.resolve(expression).unwrap_or_else(|| expression.to_owned());
        let unknown = || format!("this use of `{}`", call(chain(&expression).0).0);
        let value = sample(scope, &expression, &mut template).ok_or_else(unknown)?;
        let quote = if is_quoted { "\"" } else { "" };
        template.text.extend([quote, &value, quote]);
        rest = after;
    }
    template.text.push_str(&escape(rest));
    Ok(template)
}

fn sample(scope: &Scope<'_, '_>, expression: &str, template: &mut Template) -> Option<String> {
    let (fetch, converters) = chain(expression);
    let (name, argument) = call(fetch);
    let listener = scope.listener;
    let verifies = listener.verification().is_some();
    let mut differs = |variable: &str, how| {
        template.difference = Some(how);
        variable.to_owned()
    };
    if matches!(name, "hdr" | "req.hdr" | "req.fhdr") && argument.eq_ignore_ascii_case("host") {
        let keeps_name = |it: &&str| matches!(*it, "lower" | "host_only" | "field(1,:)" | "word(1,:)");
        return converters
            .iter()
            .all(keeps_name)
            .then(|| differs("{host}", "the host is written without its port"));
    }
    Some(match (name, &converters[..]) {
        ("ssl_fc", [choice]) => {
            let (yes, no) = choice.strip_prefix("iif(")?.strip_suffix(')')?.split_once(',')?;
            escape(if listener.has_tls() { yes } else { no })
        }
        ("ssl_c_der", ["base64"]) if verifies => "{client_certificate}".to_owned(),
        ("ssl_c_serial", ["hex"]) if verifies => "{client_serial}".to_owned(),
        (_, [_, ..]) => return None,
        ("str", _) => escape(argument),
        ("src" | "ci", _) if !scope.changed.contains(&super::Field::Client) => "{client}".to_owned(),
        ("src_port" | "cp", _) => "{client_port}".to_owned(),
        ("dst_port" | "fp", _) => listener.port()?.to_string(),
        ("dst" | "fi", _) => listener.ip()?.to_string(),
        ("ssl_fc", _) => u8::from(listener.has_tls()).to_string(),
        ("path" | "HP" | "HPO", _) => "{path}".to_owned(),
        ("capture.req.uri" | "url" | "pathq" | "HU", _) => "{uri}".to_owned(),
        ("HQ", _) => "{query}".to_owned(),
        ("query", _) if template.text.ends_with('?') => {
            template.text.pop();
            "{query}".to_owned()
        }
        ("ssl_c_s_dn" | "ssl_c_i_dn", _) if verifies && argument.is_empty() => {
            let variable = if name == "ssl_c_s_dn" { "{client_subject}" } else { "{client_issuer}" };
            differs(variable, "the name has the form `CN=anna,O=Example` instead of `/O=Example/CN=anna`")
        }
        _ => return None,
    })
}

//! Translates a value in HAProxy's log format into text with Cygnet's variables.

use super::{Deviation, Field, Scope};
use crate::draft::edits::escape;
use crate::haproxy::values::{call, chain};
use crate::report::Severity::{Different, Lost};
use crate::report::{Directive, Notes};

pub(super) const OTHER_ID: &str = "the ID of a request has 32 random hexadecimal digits";
/// The headers that usually have commas. `hdr` takes only what follows the last one.
const LISTS: [&str; 8] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "forwarded",
    "user-agent",
    "via",
    "x-forwarded-for",
];

/// A value, and how it differs from HAProxy's.
pub(super) struct Template {
    pub(super) text: String,
    pub(super) deviations: Vec<Deviation>,
}

impl Template {
    pub(super) fn report(&self, source: Directive, notes: &mut Notes) {
        self.deviations.iter().for_each(|(severity, how)| notes.remark(source, *severity, how));
    }
}

/// Turns `\1` to `\9` in a template into variables. Returns `None` for any other escape.
pub(super) fn with_groups(template: &str) -> Option<String> {
    let text = (1..=9).fold(template.to_owned(), |text, number| {
        text.replace(&format!(r"\{number}"), &format!("{{{number}}}"))
    });
    (!text.contains('\\')).then_some(text)
}

/// The error completes "Cygnet has no variable for ...".
pub(super) fn translate(scope: &Scope<'_, '_>, format: &str) -> Result<Template, String> {
    let mut template = Template { text: String::new(), deviations: Vec::new() };
    let mut rest = format;
    while let Some((before, after)) = rest.split_once('%') {
        template.text.push_str(&escape(before));
        let (is_quoted, after) = after.strip_prefix("{+Q}").map_or((false, after), |after| (true, after));
        let (expression, after) = if let Some(after) = after.strip_prefix('%') {
            ("str(%)", after)
        } else if after.starts_with(|next: char| next.is_ascii_digit()) {
            // The versions that accept an escape such as `%5B` send it as it is.
            ("str(%)", after)
        } else if let Some(inner) = after.strip_prefix('[') {
            inner.split_once(']').ok_or("an unclosed `%[`")?
        } else {
            after.split_at(after.find(|next: char| !next.is_ascii_alphabetic()).unwrap_or(after.len()))
        };
        // In a response, only a variable still has the request's values.
        if scope.is_response
            && ["hdr(", "cook(", "req.", "url_param(", "urlp("].iter().any(|it| expression.starts_with(it))
        {
            return Err(format!("`{}` in a response", call(expression).0));
        }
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
    let mut differs = |variable: &str, severity, how| {
        template.deviations.push((severity, how));
        variable.to_owned()
    };
    if matches!(name, "hdr" | "req.hdr" | "req.fhdr") && argument.eq_ignore_ascii_case("host") {
        if converters.is_empty() {
            return Some("{header.host}".to_owned());
        }
        let keeps_name = |it: &&str| matches!(*it, "lower" | "host_only" | "field(1,:)" | "word(1,:)");
        // Clients name only a port that is not the usual one.
        let loses_port = converters == ["lower"] && listener.ports().any(|port| port != 80 && port != 443);
        let severity = if loses_port { Lost } else { Different };
        return converters
            .iter()
            .all(keeps_name)
            .then(|| differs("{host}", severity, "the host is written without its port"));
    }
    // Cygnet's variables have the request as it arrived.
    let is_original = |field: Field| !scope.has_changed(&field) && !scope.is_doubtful(&field);
    let is_name =
        !argument.is_empty() && argument.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    Some(match (name, &converters[..]) {
        ("ssl_fc", [choice]) => {
            let (yes, no) = choice.strip_prefix("iif(")?.strip_suffix(')')?.split_once(',')?;
            escape(if listener.has_tls() { yes } else { no })
        }
        ("ssl_c_der", ["base64"]) if verifies => "{client_certificate}".to_owned(),
        ("ssl_c_serial", ["hex"]) if verifies => "{client_serial}".to_owned(),
        (_, [_, ..]) => return None,
        ("hdr" | "req.hdr" | "req.fhdr", _)
            if is_name && is_original(Field::Header(argument.to_ascii_lowercase())) =>
        {
            let is_cut = name != "req.fhdr" && LISTS.contains(&argument.to_ascii_lowercase().as_str());
            differs(
                &format!("{{header.{argument}}}"),
                if is_cut { Lost } else { Different },
                "the value is the whole header, not its last part; without one, no empty header is sent",
            )
        }
        ("cook" | "req.cook", _) if is_name && is_original(Field::Header("cookie".to_owned())) => differs(
            &format!("{{cookie.{argument}}}"),
            Different,
            "the first cookie of that name counts, and only `;` ends it; without one, no empty header is sent",
        ),
        ("url_param" | "urlp", _) if is_name && is_original(Field::Query(argument.to_owned())) => differs(
            &format!("{{query.{argument}}}"),
            Different,
            "without that parameter, no empty header is sent",
        ),
        ("unique-id" | "ID" | "uuid", _) => differs("{request_id}", Lost, OTHER_ID),
        ("str", _) => escape(argument),
        ("src" | "ci", _) if !scope.changed.contains(&Field::Client) => "{client}".to_owned(),
        ("src_port" | "cp", _) => "{client_port}".to_owned(),
        ("dst_port" | "fp", _) if listener.accepts_proxy() => differs(
            "{port}",
            Different,
            "the port is that of the client's `Host`, not that of the PROXY header",
        ),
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
            differs(
                variable,
                Lost,
                "the name has the form `CN=anna,O=Example` instead of `/O=Example/CN=anna`",
            )
        }
        _ => return None,
    })
}

//! Reads an authority's problem documents (RFC 8555 section 6.7): their words, and the names that they are about.

use instant_acme::{Problem, Subproblem};

use crate::features::acme::step::Scope;

/// The longest text of an authority that is kept, bytes. The link that ends a pause at Let's Encrypt has up to 1.5 KiB.
const REASON_MAX: usize = 4096;

/// The last part of the problem's type, such as `rateLimited`.
pub(super) fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("error")
}

pub(super) fn describe(problem: &Problem) -> String {
    let details = problem.detail.iter().cloned().chain(problem.subproblems.iter().map(Subproblem::to_string));
    format!("{} ({})", details.collect::<Vec<_>>().join(": "), kind(problem))
}

/// The body of a failed response as a problem, if it is one, and in words.
pub(super) fn of_body(body: &[u8]) -> (Option<Problem>, String) {
    let problem =
        serde_json::from_slice::<Problem>(body).ok().filter(|it| it.r#type.is_some() || it.detail.is_some());
    let Some(problem) = problem else {
        return (None, String::from_utf8_lossy(body).split_whitespace().collect::<Vec<_>>().join(" "));
    };
    // The library drops the link to what the operator has to do.
    let document: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let link = document["instance"].as_str().map(|url| format!(", see {url}")).unwrap_or_default();
    let text = format!("{}{link}", describe(&problem));
    (Some(problem), text)
}

/// What the refusal of an order for `names` is about. Boulder has subproblems only for several names, and mentions a single
/// one in its text; step-ca does neither.
pub(super) fn scope(problem: &Problem, names: &[String]) -> Scope {
    let (kind, text) = (kind(problem), describe(problem).to_ascii_lowercase());
    // The limit for a registered domain mentions that domain, which may be one of the names.
    if kind == "rateLimited" && text.contains("too many certificates") {
        return Scope::Certificate;
    }
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || "*.-_:".contains(c)));
    let words: Vec<&str> = words.map(|word| word.trim_end_matches(['.', ':'])).collect();
    let mentioned = |prefix: &str| -> Vec<String> {
        let is_mentioned =
            |name: &&String| name.strip_prefix(prefix).is_some_and(|rest| words.contains(&rest));
        names.iter().filter(is_mentioned).cloned().collect()
    };
    // A wildcard is validated as its parent domain.
    let named = Some(mentioned("")).filter(|named| !named.is_empty()).unwrap_or_else(|| mentioned("*."));
    let is_about_names = matches!(kind, "rejectedIdentifier" | "unsupportedIdentifier" | "caa" | "dns");
    if is_about_names || !named.is_empty() { Scope::Names(named) } else { Scope::General }
}

/// One line of a text from outside, of limited length.
pub(in crate::features::acme) fn printable(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_MAX)]
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_refused_names_are_found_in_the_forms_of_boulder_and_step_ca() {
        let names = ["*.b.org", "a.org", "www.a.org"].map(str::to_owned);
        let named = |list: &[&str]| Scope::Names(list.iter().map(ToString::to_string).collect());
        let sub = |name: &str| json!({ "identifier": { "type": "dns", "value": name }, "detail": "no" });
        for (kind, detail, subproblems, expected) in [
            ("rejectedIdentifier", "Cannot issue for \"www.a.org\": policy", vec![], named(&["www.a.org"])),
            (
                "caa",
                "Rechecking CAA failed",
                vec![sub("a.org"), sub("*.b.org")],
                named(&["*.b.org", "a.org"]),
            ),
            (
                "rateLimited",
                "prevented for a.org and others. Visit: https://x/?jwt=1",
                vec![],
                named(&["a.org"]),
            ),
            ("rateLimited", "too many failed authorizations (5) for \"b.org\"", vec![], named(&["*.b.org"])),
            ("rateLimited", "too many certificates (50) for \"a.org\"", vec![], Scope::Certificate),
            ("rateLimited", "too many new orders (300) from this account", vec![], Scope::General),
            ("rejectedIdentifier", "The server will not issue for the identifier", vec![], named(&[])),
            ("badCSR", "The CSR is unacceptable", vec![], Scope::General),
        ] {
            let urn = format!("urn:ietf:params:acme:error:{kind}");
            let body = json!({ "type": urn, "detail": detail, "subproblems": subproblems }).to_string();
            assert_eq!(scope(&of_body(body.as_bytes()).0.unwrap(), &names), expected, "{detail}");
        }
    }

    #[test]
    fn links_and_plain_texts_reach_the_operator() {
        let link = format!("https://ca.test/?jwt={}", "x".repeat(1500));
        let body = json!({ "type": "urn:x:userActionRequired", "detail": "New\nterms", "instance": link });
        let text = printable(&of_body(body.to_string().as_bytes()).1);
        assert_eq!(text, format!("New terms (userActionRequired), see {link}"));
        assert_eq!(of_body(b"Down until\r\n 14:00").1, "Down until 14:00");
    }
}

//! Patterns in which `*` matches any text, for header names and media types. Case is ignored.

pub(super) fn matches(pattern: &str, text: &[u8]) -> bool {
    matches_by(pattern, text, |wanted, byte| wanted.eq_ignore_ascii_case(&byte))
}

/// Like [`matches`], but a hyphen also matches the characters that servers take for one in a header's name.
pub(super) fn matches_any_spelling(pattern: &str, name: &[u8]) -> bool {
    matches_by(pattern, name, |wanted, byte| {
        wanted.eq_ignore_ascii_case(&byte) || (wanted == b'-' && !byte.is_ascii_alphanumeric())
    })
}

fn matches_by(pattern: &str, text: &[u8], is_same: impl Fn(u8, u8) -> bool) -> bool {
    let is_at = |part: &[u8], at: usize| {
        let found = text.get(at..at + part.len());
        found.is_some_and(|found| part.iter().zip(found).all(|(wanted, byte)| is_same(*wanted, *byte)))
    };
    // Most names differ in their first byte, so the pattern is not searched for a star before that is known.
    let (mut rest, mut at) = (pattern.as_bytes(), 0);
    let rest = loop {
        match rest {
            [] => return at == text.len(),
            [b'*', after @ ..] => break after,
            [wanted, after @ ..] if text.get(at).is_some_and(|byte| is_same(*wanted, *byte)) => rest = after,
            _ => return false,
        }
        at += 1;
    };
    let mut parts = rest.split(|byte| *byte == b'*');
    let last = parts.next_back().unwrap_or_default();
    for part in parts {
        let Some(start) = (at..=text.len()).find(|start| is_at(part, *start)) else { return false };
        at = start + part.len();
    }
    at + last.len() <= text.len() && is_at(last, text.len() - last.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_pattern_matches_like_its_regular_expression(pattern in "[ab_*-]{0,5}", name in "[aAb_.-]{0,5}") {
            let regex = format!("^{}$", pattern.replace('*', ".*").replace('-', "[_.-]"));
            let expected = cygnet_config::compile_regex(&regex, true).unwrap().is_match(name.as_bytes());
            prop_assert_eq!(super::matches_any_spelling(&pattern, name.as_bytes()), expected);
        }
    }
}

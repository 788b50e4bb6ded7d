//! Reads the regular expressions of HAProxy and nginx as far as needed to know that Cygnet reads them alike.

/// Splits a pattern into escapes, classes and single characters.
pub(crate) fn tokens(mut pattern: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while !pattern.is_empty() {
        let length = if pattern.starts_with('[') { class_length(pattern) } else { unit_length(pattern) };
        let (token, rest) = pattern.split_at(length);
        tokens.push(token);
        pattern = rest;
    }
    tokens
}

/// The length of the first character, with the one that it escapes.
fn unit_length(text: &str) -> usize {
    text.chars().take(if text.starts_with('\\') { 2 } else { 1 }).map(char::len_utf8).sum()
}

fn class_length(pattern: &str) -> usize {
    // A `]` at the beginning is a member.
    let mut at = ["[^]", "[^", "[]"].iter().find(|it| pattern.starts_with(**it)).map_or(1, |it| it.len());
    while at < pattern.len() {
        let rest = &pattern[at..];
        match rest.find(":]").filter(|_| rest.starts_with("[:")) {
            Some(end) => at += end + 2,
            None if rest.starts_with(']') => return at + 1,
            None => at += unit_length(rest),
        }
    }
    at
}

/// Whether the pattern avoids the syntax that both dialects accept with different meanings.
pub(crate) fn is_portable(pattern: &str) -> bool {
    let tokens = tokens(pattern);
    let differs = |token: &&str| match token.strip_prefix('[') {
        Some(class) => {
            let class = class.replace("[:", "").replace(r"\[", "");
            ["[", "&&", "--", "~~", r"\v"].iter().any(|it| class.contains(it))
        }
        None => matches!(*token, r"\<" | r"\>" | r"\v"),
    };
    let is_possessive = |pair: &[&str]| matches!(pair, ["*" | "+" | "?" | "}", "+"]);
    !tokens.iter().any(differs) && !tokens.windows(2).any(is_possessive)
}

#[cfg(test)]
mod tests {
    use super::{is_portable, tokens};

    #[test]
    fn classes_and_escapes_are_single_tokens() {
        assert_eq!(tokens(r"^\.[^]\][:alpha:]]é["), ["^", r"\.", r"[^]\][:alpha:]]", "é", "["]);
    }

    #[test]
    fn syntax_with_another_meaning_is_not_portable() {
        for pattern in [r"\<script\>", "[a&&b]", "[[a]]", "a++a"] {
            assert!(!is_portable(pattern), "{pattern}");
        }
        assert!(is_portable(r"^/[[:digit:]\[-]+\++$"));
    }
}

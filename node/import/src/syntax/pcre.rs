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

/// Splits a pattern into its literal beginning and the rest.
pub(crate) fn take_literal(mut rest: &str) -> (String, &str) {
    let mut literal = String::new();
    loop {
        let mut characters = rest.chars();
        let character = match characters.next() {
            Some('\\') => characters.next().filter(char::is_ascii_punctuation),
            other => other.filter(|character| !".^$*+?()[]{}|".contains(*character)),
        };
        match character {
            Some(character) if !characters.as_str().starts_with(['*', '+', '?', '{']) => {
                literal.push(character);
            }
            _ => return (literal, rest),
        }
        rest = characters.as_str();
    }
}

/// The text with which all that a pattern matches begins.
pub(crate) fn anchored_prefix(pattern: &str) -> Option<String> {
    let mut depth = 0;
    for token in tokens(pattern) {
        match token {
            "(" => depth += 1,
            ")" => depth -= 1,
            "|" if depth == 0 => return None,
            _ => {}
        }
    }
    Some(take_literal(pattern.strip_prefix('^')?).0)
}

/// The beginning of a pattern up to the last slash that every match has.
pub(crate) fn up_to_last_slash(pattern: &str) -> Option<String> {
    let all = tokens(pattern);
    let mut depth = 0;
    let mut last = None;
    for (at, token) in all.iter().enumerate() {
        match *token {
            "(" => depth += 1,
            ")" => depth -= 1,
            "|" if depth == 0 => return None,
            "/" | r"\/" if depth == 0 && !matches!(all.get(at + 1), Some(&("?" | "*" | "{"))) => {
                last = Some(at);
            }
            _ => {}
        }
    }
    Some(all[..=last?].concat())
}

/// The pattern, extended to match the whole text. Both proxies replace a whole value, and Cygnet only the match.
pub(crate) fn spanning(pattern: &str) -> String {
    format!("^.*?(?:{pattern}).*")
}

/// Rewrites a `(?!...)` without look-ahead, if it has only single characters and nothing has to match after it.
pub(crate) fn expand_lookahead(pattern: &str) -> Option<String> {
    let all = tokens(pattern);
    let start = all.windows(3).position(|it| it == ["(", "?", "!"])?;
    let end = start + all[start..].iter().position(|it| *it == ")")?;
    let negation = not_beginning_with(&all[start + 3..end])?;
    let after = &all[end + 1..];
    matches_any_rest(after).then(|| [all[..start].concat(), negation, after.concat()].concat())
}

/// Whether the end of a pattern only closes groups, or matches any text.
fn matches_any_rest(mut rest: &[&str]) -> bool {
    loop {
        rest = match rest {
            [] | [".", "*"] | [".", "*", "$"] => return true,
            [")", after @ ..] => after,
            ["|", ..] => {
                let mut depth = 0;
                let end = rest.iter().position(|token| {
                    depth += i32::from(*token == "(") - i32::from(*token == ")");
                    depth < 0
                });
                &rest[end.unwrap_or(rest.len())..]
            }
            _ => return false,
        };
    }
}

/// A pattern that matches where the remaining text does not begin with these tokens, each of which is one character.
pub(crate) fn not_beginning_with(tokens: &[&str]) -> Option<String> {
    /// More would exceed the depth to which a regular expression may nest.
    const TOKENS_MAX: usize = 60;
    if tokens.len() > TOKENS_MAX {
        return None;
    }
    let mut negation = None;
    for token in tokens.iter().rev() {
        let members = match token.as_bytes() {
            [b'[', b'^', ..] => return None,
            [b'[', .., b']'] => &token[1..token.len() - 1],
            [b'\\', b'x', _, _] | [b'\\', b'd' | b'w' | b's'] => token,
            [b'\\', escaped] if escaped.is_ascii_punctuation() => token,
            [single] if !br".^$*+?()[]{}|\".contains(single) => token,
            _ => return None,
        };
        let further = negation.map(|rest| format!("|{token}{rest}")).unwrap_or_default();
        negation = Some(format!("($|[^{members}]{further})"));
    }
    negation
}

#[cfg(test)]
mod tests {
    use super::{expand_lookahead, is_portable, tokens};

    #[test]
    fn a_lookahead_is_expanded_only_at_the_end_of_its_alternative() {
        let expanded = expand_lookahead(r"^(v(4|5(?!\.[0-9]-dev))|Go ).*$").unwrap();
        let regex = regex::Regex::new(&expanded).unwrap();
        assert_eq!(
            ["v4", "v5", "v5.0", "Go 1", "v5.0-dev", "v6"].map(|it| regex.is_match(it)),
            [true, true, true, true, false, false]
        );
        for pattern in ["(?!a)b", "(x(?!a)|y)z", "(x(?!a))+", "x(?!a+)", "x(?!a)$"] {
            assert_eq!(expand_lookahead(pattern), None, "{pattern}");
        }
    }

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

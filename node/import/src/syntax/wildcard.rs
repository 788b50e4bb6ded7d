//! Matches a file name against a pattern of the shell.

use glob::Pattern;

/// The longest pattern, that of a path. The library recurses at each `*`.
const PATTERN_BYTES_MAX: usize = 4096;

/// Whether `name` matches a pattern with `*`, `?`, `[a-z]` and `[!a-z]`. A malformed pattern matches only itself.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let wildcard = pattern.bytes().position(|byte| matches!(byte, b'*' | b'?' | b'['));
    let Some(wildcard) = wildcard.filter(|_| pattern.len() <= PATTERN_BYTES_MAX) else {
        return pattern == name;
    };
    // Each directive meets hundreds of patterns, and few are worth compiling.
    if !name.starts_with(&pattern[..wildcard]) {
        return false;
    }
    // The C library also negates with `^`, and gives `**` no meaning of its own.
    let portable = pattern.replace("[^", "[!").replace("**", "*");
    Pattern::new(&portable).map_or(pattern == name, |pattern| pattern.matches(name))
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_match_as_in_the_shell() {
        for (pattern, name) in [
            ("*.conf", "a.b.conf"),
            ("?-*", "1-"),
            ("[0-9]*x", "7axx"),
            ("[!a]", "b"),
            ("[^a]", "b"),
            ("**.conf", "a.conf"),
            ("[", "["),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in
            [("*.conf", "a.conf~"), ("?", ""), ("[0-9]", "-"), ("[!a]", "a"), ("[^a]", "a"), ("[", "a")]
        {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}

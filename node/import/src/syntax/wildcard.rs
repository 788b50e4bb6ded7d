//! Matches a file name against a pattern of the shell.

/// Whether `name` matches a pattern with `*`, `?`, `[a-z]` and `[!a-z]`.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    if !pattern.contains(['*', '?', '[']) {
        return pattern == name;
    }
    let (pattern, name): (Vec<char>, Vec<char>) = (pattern.chars().collect(), name.chars().collect());
    let (mut in_pattern, mut in_name) = (0, 0);
    // Only the last `*` is ever retried, which keeps the time polynomial.
    let mut retry = None;
    while in_name < name.len() {
        if pattern.get(in_pattern) == Some(&'*') {
            in_pattern += 1;
            retry = Some((in_pattern, in_name));
        } else if let Some(length) = match_one(&pattern[in_pattern..], name[in_name]) {
            in_pattern += length;
            in_name += 1;
        } else if let Some((after_star, start)) = retry {
            (in_pattern, in_name) = (after_star, start + 1);
            retry = Some((in_pattern, in_name));
        } else {
            return false;
        }
    }
    pattern[in_pattern..].iter().all(|&character| character == '*')
}

/// The length of the pattern's first element, if that matches `character`.
fn match_one(pattern: &[char], character: char) -> Option<usize> {
    let (&first, rest) = pattern.split_first()?;
    let Some(end) = rest.iter().position(|&it| it == ']').filter(|_| first == '[') else {
        return (first == '?' || first == character).then_some(1);
    };
    let negated = matches!(rest[0], '!' | '^');
    let set = &rest[usize::from(negated)..end];
    let in_range = |range: &[char]| range[1] == '-' && (range[0]..=range[2]).contains(&character);
    let listed = (character != '-' && set.contains(&character)) || set.windows(3).any(in_range);
    (listed != negated).then_some(end + 2)
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_match_as_in_the_shell() {
        for (pattern, name) in [("*.conf", "a.b.conf"), ("?-*", "1-"), ("[0-9]*x", "7axx"), ("[!a]", "b")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("*.conf", "a.conf~"), ("?", ""), ("[0-9]", "-"), ("[!a]", "a"), ("[", "a")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}

//! Splits a command line into words.

/// Splits a command of keepalived or systemd. They have the quotes and backslashes of the shell, but pass a word that
/// begins with `#` to the program. Nothing is expanded, and a line with an open quote has no words.
pub(crate) fn words(line: &str) -> Vec<String> {
    // No text file has a null character, so one can hide `#` from the library.
    let words = shlex::split(&line.replace('#', "\0")).unwrap_or_default();
    words.iter().map(|word| word.replace('\0', "#")).collect()
}

/// The last part of a path.
pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    #[test]
    fn quotes_group_words_and_backslashes_escape() {
        assert_eq!(super::words(r#" a "b 'c' \"\d"e '' f\ g"#), ["a", r#"b 'c' "\de"#, "", "f g"]);
        assert_eq!(super::words("/bin/tell #ops '#1'"), ["/bin/tell", "#ops", "#1"]);
        assert_eq!(super::words("/bin/tell it's down"), [""; 0]);
    }
}

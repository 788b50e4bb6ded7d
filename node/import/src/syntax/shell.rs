//! Splits a command line of keepalived or systemd into words.
//!
//! `shlex` does not fit: these programs pass on a word that begins with `#`, and keepalived accepts an open quote.

/// Splits at white space, with the quotes and backslashes of the shell. Nothing is expanded.
pub(crate) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, _) if character.is_whitespace() => words.extend(word.take()),
            (None, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == character => quote = None,
            (None, '\\') => word.get_or_insert_default().extend(characters.next()),
            (Some('"'), '\\') => {
                let escaped = characters.next_if(|next| matches!(next, '"' | '\\' | '$'));
                word.get_or_insert_default().push(escaped.unwrap_or('\\'));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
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
        assert_eq!(super::words("/bin/tell #ops 'it is"), ["/bin/tell", "#ops", "it is"]);
    }
}

//! Splits a line into words, by HAProxy's rules for quotes, escapes, comments and variables.

use std::iter::Peekable;
use std::str::Chars;

/// Returns the value of an environment variable.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The words of one line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) words: Vec<String>,
    /// The variables that have neither a value nor a default.
    pub(super) unset: Vec<String>,
}

struct Splitter<'a> {
    rest: Peekable<Chars<'a>>,
    lookup: Lookup<'a>,
    line: Line,
    word: Option<String>,
}

/// Splits one line. The error is the cause, without any of the line's text, which may hold a password.
pub(super) fn split(text: &str, lookup: Lookup<'_>) -> Result<Line, &'static str> {
    let mut splitter = Splitter { rest: text.chars().peekable(), lookup, line: Line::default(), word: None };
    let mut quote = None;
    while let Some(next) = splitter.rest.next() {
        match (next, quote) {
            ('"' | '\'', None) => {
                quote = Some(next);
                splitter.push("");
            }
            _ if quote == Some(next) => quote = None,
            ('\\', None | Some('"')) => splitter.unescape(quote.is_some())?,
            ('$', Some('"')) => splitter.expand()?,
            ('#', None) => break,
            (' ' | '\t' | '\r' | '\x0b' | '\x0c', None) => splitter.end_word(),
            _ => splitter.word.get_or_insert_default().push(next),
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed");
    }
    splitter.end_word();
    Ok(splitter.line)
}

impl Splitter<'_> {
    fn push(&mut self, text: &str) {
        self.word.get_or_insert_default().push_str(text);
    }

    fn end_word(&mut self) {
        self.line.words.extend(self.word.take());
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.rest.next_if(|next| belongs(*next))).collect()
    }

    /// An unknown escape keeps its backslash, so that `\1` and `\.` reach regular expressions.
    fn unescape(&mut self, is_quoted: bool) -> Result<(), &'static str> {
        let is_known = |next: &char| " #\\'\"rntx".contains(*next) || (is_quoted && *next == '$');
        let character = match self.rest.next_if(is_known) {
            None => '\\',
            Some('r') => '\r',
            Some('n') => '\n',
            Some('t') => '\t',
            Some('x') => {
                let mut digit = || self.rest.next().and_then(|digit| digit.to_digit(16));
                let code = digit().zip(digit()).and_then(|(high, low)| char::from_u32(high * 16 + low));
                code.ok_or("`\\x` is not followed by two hexadecimal digits")?
            }
            Some(itself) => itself,
        };
        self.word.get_or_insert_default().push(character);
        Ok(())
    }

    /// Expands `$NAME`, `${NAME}`, `${NAME-default}` and `${NAME[*]}`.
    fn expand(&mut self) -> Result<(), &'static str> {
        let has_braces = self.rest.next_if_eq(&'{').is_some();
        let dot = if self.rest.next_if_eq(&'.').is_some() { "." } else { "" };
        let name = dot.to_owned() + &self.take_while(|next| next.is_ascii_alphanumeric() || next == '_');
        if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return Err("`$` in double quotes is not followed by the name of a variable");
        }
        let suffix = if has_braces { self.take_while(|next| next != '}') } else { String::new() };
        let (is_list, suffix) = suffix.strip_prefix("[*]").map_or((false, &*suffix), |rest| (true, rest));
        let default = suffix.strip_prefix('-');
        if has_braces && (self.rest.next().is_none() || (default.is_none() && !suffix.is_empty())) {
            return Err("the name of a variable does not end with `}`");
        }
        let Some(value) = (self.lookup)(&name).or(default.map(str::to_owned)) else {
            self.line.unset.push(name);
            return Ok(());
        };
        if !is_list {
            self.push(&value);
            return Ok(());
        }
        for (at, part) in value.split_whitespace().enumerate() {
            if at > 0 {
                self.end_word();
            }
            self.push(part);
        }
        Ok(())
    }
}

//! Splits one file into statements and blocks, by the rules of nginx's own tokenizer.

use std::iter::Peekable;
use std::str::Chars;

use crate::input::files::DEPTH_MAX;
use crate::input::{Error, File, Position};

/// A statement as it is written.
#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) at: Position,
    /// The name and the arguments; never empty.
    pub(super) words: Vec<String>,
    pub(super) block: Vec<Self>,
}

pub(super) fn parse(file: &File) -> Result<Vec<Parsed>, Error> {
    Parser { file, characters: file.text.chars().peekable(), line: 1 }.block(None, 0)
}

struct Parser<'f> {
    file: &'f File,
    characters: Peekable<Chars<'f>>,
    line: usize,
}

impl Parser<'_> {
    fn next_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let character = self.characters.next_if(|character| is_wanted(*character))?;
        self.line += usize::from(character == '\n');
        Some(character)
    }

    fn next(&mut self) -> Option<char> {
        self.next_if(|_| true)
    }

    fn skip_line(&mut self) {
        while self.next_if(|character| character != '\n').is_some() {}
    }

    /// Reads statements up to the `}` of the block that begins at `opened`, or else to the end of the file.
    fn block(&mut self, opened: Option<&Position>, depth: usize) -> Result<Vec<Parsed>, Error> {
        let (mut statements, mut words) = (Vec::new(), Vec::<String>::new());
        let mut at = self.file.at(self.line);
        loop {
            if words.is_empty() {
                at.line = self.line;
            }
            let fail = |at: &Position, what: &str| Err(Error::at(at, what, "check the file with `nginx -t`"));
            match (self.next(), opened) {
                (Some(' ' | '\t' | '\n'), _) => {}
                (Some('#'), _) => self.skip_line(),
                (None | Some('}'), _) if !words.is_empty() => return fail(&at, "this statement has no `;`"),
                (None, None) | (Some('}'), Some(_)) => return Ok(statements),
                (None, Some(opened)) => return fail(opened, "this block has no `}`"),
                (Some('}'), None) => return fail(&at, "this `}` closes no block"),
                (Some(';' | '{'), _) if words.is_empty() => return fail(&at, "a directive is missing here"),
                (Some('{'), _) if depth == DEPTH_MAX => return fail(&at, "the blocks are nested too deeply"),
                (Some(end @ (';' | '{')), _) => {
                    let block = match end {
                        ';' => Vec::new(),
                        _ if words[0].ends_with("_by_lua_block") => {
                            self.skip_lua(&at).map(|()| Vec::new())?
                        }
                        _ => self.block(Some(&at), depth + 1)?,
                    };
                    statements.push(Parsed { at: at.clone(), words: std::mem::take(&mut words), block });
                }
                (Some(quote @ ('"' | '\'')), _) => words.push(self.quoted_word(quote)?),
                (Some(first), _) => words.push(self.bare_word(first)),
            }
        }
    }

    fn quoted_word(&mut self, quote: char) -> Result<String, Error> {
        let (at, mut word) = (self.file.at(self.line), String::new());
        loop {
            match self.next() {
                None => {
                    return Err(Error::at(&at, "this quote is not closed", "check the file with `nginx -t`"));
                }
                Some('\\') => self.unescape(&mut word),
                Some(character) if character == quote => return Ok(word),
                Some(character) => word.push(character),
            }
        }
    }

    /// Inside a word, `#` and `}` are ordinary characters, and so is the `{` of `${name}`.
    fn bare_word(&mut self, first: char) -> String {
        let (mut word, mut next) = (String::new(), Some(first));
        while let Some(character) = next {
            if character == '\\' {
                self.unescape(&mut word);
            } else {
                word.push(character);
            }
            next =
                self.next_if(|it| !matches!(it, ' ' | '\t' | '\n' | ';') && (it != '{' || character == '$'));
        }
        word
    }

    fn unescape(&mut self, word: &mut String) {
        match self.next() {
            Some(character @ ('"' | '\'' | '\\')) => word.push(character),
            Some('t') => word.push('\t'),
            Some('r') => word.push('\r'),
            Some('n') => word.push('\n'),
            other => word.extend(std::iter::once('\\').chain(other)),
        }
    }

    /// Skips a block of Lua code, whose strings and comments may have braces.
    fn skip_lua(&mut self, opened: &Position) -> Result<(), Error> {
        let mut depth = 1_usize;
        while depth > 0 {
            match self.next() {
                None => {
                    return Err(Error::at(opened, "this block has no `}`", "check the file with `nginx -t`"));
                }
                Some('{') => depth += 1,
                Some('}') => depth -= 1,
                Some(quote @ ('"' | '\'')) => drop(self.quoted_word(quote)?),
                Some('[') if self.next_if(|it| it == '[').is_some() => self.skip_long_brackets(),
                Some('-') if self.next_if(|it| it == '-').is_some() => {
                    if self.next_if(|it| it == '[').and_then(|_| self.next_if(|it| it == '[')).is_some() {
                        self.skip_long_brackets();
                    } else {
                        self.skip_line();
                    }
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn skip_long_brackets(&mut self) {
        while self.next().is_some_and(|it| it != ']' || self.next_if(|it| it == ']').is_none()) {}
    }
}

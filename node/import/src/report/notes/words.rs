//! The words of a directive, which remember whether a translator has read them.
//!
//! Only [`Notes::words`](super::Notes::words) creates them, and it reports a translated directive with an unread word as lost.
//! So an option that no translator knows is reported without any code for it.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

#[derive(Debug, Default)]
struct Shared {
    texts: Vec<String>,
    is_read: Vec<Cell<bool>>,
}

/// A word that no translator has read.
pub(super) enum Unread {
    Option(String),
    /// Any other word. The report does not quote it, because it could be a password.
    Argument,
}

/// All words of a directive, or a part of them. Every method but [`Self::peek`] marks the words that it finds as read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Words {
    shared: Rc<Shared>,
    range: Range<usize>,
}

impl Words {
    pub(super) fn new(texts: Vec<String>) -> Self {
        let (range, is_read) = (0..texts.len(), vec![Cell::new(false); texts.len()]);
        Self { shared: Rc::new(Shared { texts, is_read }), range }
    }

    /// The words, for a search that translates none of them.
    pub(crate) fn peek(&self) -> &[String] {
        &self.shared.texts[self.range.clone()]
    }

    fn flags(&self) -> &[Cell<bool>] {
        &self.shared.is_read[self.range.clone()]
    }

    fn mark(&self, start: usize, count: usize) {
        self.flags().iter().skip(start).take(count).for_each(|is_read| is_read.set(true));
    }

    /// The words before and from a position.
    pub(crate) fn split_at(&self, at: usize) -> (Self, Self) {
        let middle = self.range.start + at.min(self.range.len());
        let part = |range| Self { shared: Rc::clone(&self.shared), range };
        (part(self.range.start..middle), part(middle..self.range.end))
    }

    /// A word; empty if there are fewer.
    pub(crate) fn word(&self, at: usize) -> &str {
        self.mark(at, 1);
        self.peek().get(at).map_or("", String::as_str)
    }

    /// The remaining words. The caller translates or reports each of them.
    pub(crate) fn words_from(&self, at: usize) -> &[String] {
        self.mark(at, usize::MAX);
        self.peek().get(at..).unwrap_or_default()
    }

    /// Whether the words begin with those of `keyword`, which are separated by spaces.
    pub(crate) fn is(&self, keyword: &str) -> bool {
        let mut own = self.peek().iter();
        let matches = keyword.split(' ').all(|word| own.next().is_some_and(|own| own == word));
        if matches {
            self.mark(0, keyword.split(' ').count());
        }
        matches
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.peek().iter().position(|word| word == flag).inspect(|at| self.mark(*at, 1)).is_some()
    }

    /// The word after the first `key`.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        let at = self.peek().windows(2).position(|pair| pair[0] == key)?;
        self.mark(at, 1);
        Some(self.word(at + 1))
    }

    /// The value of a word `name=value`.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let mut words = self.peek().iter().enumerate();
        let (at, value) =
            words.find_map(|(at, word)| Some((at, word.strip_prefix(name)?.strip_prefix('=')?)))?;
        self.mark(at, 1);
        Some(value)
    }

    /// Marks options that need no translation: each as a flag, or as `name=value`.
    pub(crate) fn ignore(&self, names: &[&str]) {
        for (word, is_read) in self.peek().iter().zip(self.flags()) {
            if names.contains(&word.split('=').next().unwrap_or_default()) {
                is_read.set(true);
            }
        }
    }

    /// Marks a `key` and its value, which need no translation.
    pub(crate) fn ignore_value(&self, key: &str) {
        self.value(key);
    }

    /// Marks a word that needs no translation, such as a label.
    pub(crate) fn ignore_word(&self, at: usize) {
        self.mark(at, 1);
    }

    /// Marks all words, because a note covers the directive whatever its options are.
    pub(crate) fn ignore_all(&self) {
        self.mark(0, usize::MAX);
    }

    pub(super) fn first_unread(&self) -> Option<Unread> {
        let at = self.flags().iter().position(|is_read| !is_read.get())?;
        let name = self.peek()[at].split('=').next().unwrap_or_default();
        let follows_login = self.peek()[..at].iter().any(|word| {
            ["auth", "key", "pass", "secret", "token"].iter().any(|it| word.to_lowercase().contains(it))
        });
        let is_option =
            !name.is_empty() && name.chars().all(|it| it.is_ascii_lowercase() || "-_".contains(it));
        Some(if is_option && !follows_login { Unread::Option(name.to_owned()) } else { Unread::Argument })
    }
}

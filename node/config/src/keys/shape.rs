//! The types of values, as the JSON Schema states them.

use super::Words;

/// The type of a key's value. It includes every value that the parser accepts.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Text,
    Integer,
    Boolean,
    False,
    /// One of these keywords.
    Keyword(fn() -> Vec<&'static str>),
    List(&'static Self),
    /// A list, or a single value in its place.
    OneOrList(&'static Self),
    /// A table with any keys.
    Map(&'static Self),
    /// A table with these keys, whose values are strings.
    Record(&'static [&'static str]),
    /// The documented table with this dotted name.
    Table(&'static str),
    AnyOf(&'static [Self]),
}

impl Shape {
    pub(crate) const TEXTS: Self = Self::OneOrList(&Self::Text);
    pub(super) const TEXT_OR_INTEGER: Self = Self::AnyOf(&[Self::Text, Self::Integer]);
    pub(super) const TEXTS_OR_BOOLEAN: Self = Self::AnyOf(&[Self::TEXTS, Self::Boolean]);
    pub(super) const TEXT_OR_FALSE: Self = Self::AnyOf(&[Self::Text, Self::False]);

    /// The keywords of an enum.
    pub(super) const fn of<T: Words>() -> Self {
        Self::Keyword(|| keywords(T::WORDS))
    }
}

pub(super) fn keywords<T>(choices: &[(&'static str, T)]) -> Vec<&'static str> {
    choices.iter().map(|(word, _)| *word).collect()
}

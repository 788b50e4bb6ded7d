//! Lists of names in messages.

use std::fmt;

/// Names that a message lists before it only counts the rest.
const LISTED_MAX: usize = 3;

/// Writes the first three names, and how many more there are: `web, shop, blog and 9 more`.
#[derive(Debug)]
pub struct FirstNames<'n, T>(pub &'n [T]);

impl<T: AsRef<str>> fmt::Display for FirstNames<'_, T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&first(self.0, LISTED_MAX))
    }
}

/// The names for a message that shows all of them in a usual configuration, and the first 50 of thousands.
pub fn listed<T: AsRef<str>>(names: &[T]) -> String {
    first(names, 50)
}

fn first<T: AsRef<str>>(names: &[T], count: usize) -> String {
    let (first, more) = names.split_at(names.len().min(count));
    let first = first.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    if more.is_empty() { first } else { format!("{first} and {} more", more.len()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_names_are_listed_and_the_rest_is_counted() {
        let names = ["web", "shop", "blog", "mail", "dns"];
        let list = |count: usize| FirstNames(&names[..count]).to_string();
        assert_eq!([list(0), list(1), list(3)], ["", "web", "web, shop, blog"]);
        assert_eq!(list(5), "web, shop, blog and 2 more");
    }
}

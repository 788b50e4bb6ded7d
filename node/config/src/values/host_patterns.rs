//! The patterns of host names in sites, rules and routes, and the table that matches hosts against them.

use std::cmp::Ordering;

/// A host name or a pattern, with its literal labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostPattern<'t> {
    /// One name or IP address.
    Exact(&'t str),
    /// `*.example.org`: exactly one label before the domain.
    Child(&'t str),
    /// `**.example.org`: one or more labels before the domain.
    Descendant(&'t str),
    /// `mail.*`: one or more labels after these.
    Prefix(&'t str),
    /// `*`: every host, also an empty one.
    Any,
}

impl<'t> HostPattern<'t> {
    /// Classifies a text, without validating its labels.
    #[must_use]
    pub fn of(text: &'t str) -> Self {
        if text == "*" {
            Self::Any
        } else if let Some(domain) = text.strip_prefix("**.") {
            Self::Descendant(domain)
        } else if let Some(domain) = text.strip_prefix("*.") {
            Self::Child(domain)
        } else {
            text.strip_suffix(".*").map_or(Self::Exact(text), Self::Prefix)
        }
    }

    /// Whether a certificate can have it as a name. A wildcard there stands for one label.
    #[must_use]
    pub fn fits_certificate(self) -> bool {
        matches!(self, Self::Exact(_) | Self::Child(_))
    }

    pub(crate) fn labels(self) -> &'t str {
        match self {
            Self::Exact(labels) | Self::Child(labels) | Self::Descendant(labels) | Self::Prefix(labels) => {
                labels
            }
            Self::Any => "",
        }
    }
}

/// Whether `wide` matches every host that `narrow` does.
#[must_use]
pub fn includes(wide: &str, narrow: &str) -> bool {
    wide == narrow || (wide.contains('*') && HostMap::new([(wide, ())]).includes(narrow))
}

/// Whether some host matches both patterns.
#[must_use]
pub fn overlap(one: &str, other: &str) -> bool {
    [(one, other), (other, one)].into_iter().any(|(one, other)| {
        match (HostPattern::of(one), HostPattern::of(other)) {
            (HostPattern::Prefix(_), HostPattern::Descendant(_)) => true,
            (HostPattern::Prefix(labels), HostPattern::Child(domain)) => {
                let first = labels.split('.').next().unwrap_or(labels);
                includes(one, &format!("{first}.{domain}"))
            }
            _ => includes(one, other),
        }
    })
}

/// Values by host names and patterns. A look-up ignores the case of ASCII letters, and allocates nothing.
#[derive(Debug)]
pub struct HostMap<T> {
    exact: Table<T>,
    children: Table<T>,
    descendants: Table<T>,
    prefixes: Table<T>,
    any: Option<T>,
}

/// Values by the literal labels of their patterns, sorted by [`compare`].
type Table<T> = Vec<(Box<[u8]>, T)>;

impl<T> HostMap<T> {
    /// Of equal patterns, the first one counts.
    pub fn new<'t>(entries: impl IntoIterator<Item = (&'t str, T)>) -> Self {
        let mut map = Self {
            exact: Vec::new(),
            children: Vec::new(),
            descendants: Vec::new(),
            prefixes: Vec::new(),
            any: None,
        };
        for (text, value) in entries {
            let pattern = HostPattern::of(text);
            let table = match pattern {
                HostPattern::Exact(_) => &mut map.exact,
                HostPattern::Child(_) => &mut map.children,
                HostPattern::Descendant(_) => &mut map.descendants,
                HostPattern::Prefix(_) => &mut map.prefixes,
                HostPattern::Any => {
                    map.any.get_or_insert(value);
                    continue;
                }
            };
            table.push((pattern.labels().as_bytes().into(), value));
        }
        for table in [&mut map.exact, &mut map.children, &mut map.descendants, &mut map.prefixes] {
            table.sort_by(|one, other| compare(&one.0, &other.0));
            table.shrink_to_fit();
        }
        map
    }

    /// The value of the first of [`Self::matches`].
    #[must_use]
    pub fn host(&self, name: &[u8]) -> Option<&T> {
        self.matches(name).next()
    }

    /// The values of all entries that match a host: the exact one, suffixes and then prefixes from the longest on, and `*`.
    pub fn matches<'m>(&'m self, name: &[u8]) -> impl Iterator<Item = &'m T> {
        let child = dots(name).take(1).filter_map(|dot| find(&self.children, &name[dot + 1..]));
        find(&self.exact, name).into_iter().chain(child).chain(self.matches_of_any_depth(name))
    }

    fn matches_of_any_depth<'m>(&'m self, name: &[u8]) -> impl Iterator<Item = &'m T> {
        let suffixes = dots(name).filter_map(|dot| find(&self.descendants, &name[dot + 1..]));
        let prefixes = dots(name).rev().filter_map(|dot| find(&self.prefixes, &name[..dot]));
        suffixes.chain(prefixes).chain(&self.any)
    }

    /// Whether one entry matches every host that `pattern` does.
    pub(crate) fn includes(&self, pattern: &str) -> bool {
        // The pattern is looked up like a host: its `*` is a label that no entry has literally.
        match HostPattern::of(pattern) {
            HostPattern::Descendant(_) => self.matches_of_any_depth(pattern.as_bytes()).next().is_some(),
            _ => self.host(pattern.as_bytes()).is_some(),
        }
    }
}

/// The positions of the dots that have something on both sides.
fn dots(name: &[u8]) -> impl DoubleEndedIterator<Item = usize> {
    (1..name.len().saturating_sub(1)).filter(|at| name[*at] == b'.')
}

fn find<'m, T>(table: &'m Table<T>, labels: &[u8]) -> Option<&'m T> {
    let (known, value) = table.get(table.partition_point(|(known, _)| compare(known, labels).is_lt()))?;
    known.eq_ignore_ascii_case(labels).then_some(value)
}

/// Orders texts without regard to case, and by length first, because that usually decides.
#[inline]
#[must_use]
pub fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let by_letters = || one.iter().map(u8::to_ascii_lowercase).cmp(other.iter().map(u8::to_ascii_lowercase));
    one.len().cmp(&other.len()).then_with(by_letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_names_precede_suffixes_prefixes_and_the_default() {
        let ranked = ["mail.a.org", "*.a.org", "**.a.org", "**.org", "mail.a.*", "mail.*", "*"];
        let map = HostMap::new(ranked.into_iter().rev().map(|pattern| (pattern, pattern)));
        assert_eq!(map.matches(b"Mail.A.org").copied().collect::<Vec<_>>(), ranked);
        for (host, expected) in [
            ("x.y.a.org", "**.a.org"),
            ("a.org", "**.org"),
            (".a.org", "**.org"),
            ("xa.org", "**.org"),
            ("mail.co.uk", "mail.*"),
            ("mail", "*"),
            ("mailer.de", "*"),
            ("", "*"),
        ] {
            assert_eq!(map.host(host.as_bytes()), Some(&expected), "{host}");
        }
    }

    #[test]
    fn inclusion_and_overlap_agree_with_the_hosts_that_match() {
        let mut hosts = ["a", "b", "c"].map(String::from).to_vec();
        for parent in 0..120 {
            hosts.extend(["a", "b", "c"].map(|label| format!("{label}.{}", hosts[parent])));
        }
        let patterns =
            ["a", "a.b", "b.a.b", "*.b", "*.a.b", "**.b", "**.a.b", "**.a", "a.*", "a.b.*", "b.a.*", "*"];
        for (one, other) in patterns.iter().flat_map(|one| patterns.map(|other| (*one, other))) {
            let map = HostMap::new([(one, ())]);
            let of_other = hosts.iter().filter(|host| includes(other, host));
            let is_shared: Vec<bool> = of_other.map(|host| map.host(host.as_bytes()).is_some()).collect();
            assert_eq!(includes(one, other), !is_shared.contains(&false), "{one} {other}");
            assert_eq!(overlap(one, other), is_shared.contains(&true), "{one} {other}");
        }
    }
}

//! Finds the regular expressions of a cluster file without compiling them.

use toml::de::DeValue;

use crate::text::bounded;

/// The regular expressions that parsing this text would compile. Empty if it is no TOML, or too long.
#[must_use]
pub fn regex_patterns(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(document) = bounded::parse(text) {
        collect(&DeValue::Table(document), false, &mut found);
    }
    found
}

fn collect(value: &DeValue<'_>, is_pattern: bool, found: &mut Vec<String>) {
    match value {
        DeValue::String(text) if is_pattern => found.push(text.to_string()),
        DeValue::Array(all) => all.iter().for_each(|one| collect(one.get_ref(), is_pattern, found)),
        DeValue::Table(all) => {
            for (key, one) in all {
                collect(one.get_ref(), key.get_ref().ends_with("regex"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_found_in_paths_headers_and_exceptions() {
        let text = "\u{feff}[[site]]\nnames = ['x']\n[[site.rule]]\npath_regex = ['a', 'b']\nheader.H.regex = 'c'\n\
                    unless = { path_regex = 'd', path = '/e' }";
        let mut found = regex_patterns(text);
        found.sort();
        assert_eq!(found, ["a", "b", "c", "d"]);
    }
}

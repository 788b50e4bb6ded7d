//! Explains TOML syntax errors. The parser reports the character at which it gave up, which is often not the mistyped one.

use std::ops::Range;

use super::problem::{Fault, shortened};
use super::programs::Program;

/// Quotation marks of word processors and web pages, which look like those of TOML.
const TYPOGRAPHIC: &[char] = &['“', '”', '„', '‟', '‘', '’', '‚', '‛', '«', '»', '″', '′', '＂'];
/// Characters that look like a space, or are invisible, but are not whitespace in TOML.
const INVISIBLE: &[char] = &[
    '\u{a0}', '\u{ad}', '\u{2002}', '\u{2003}', '\u{2007}', '\u{2009}', '\u{200b}', '\u{200c}', '\u{200d}',
    '\u{202f}', '\u{2060}', '\u{3000}', '\u{feff}',
];
/// Tables that are arrays, and so need double brackets.
const LISTS: &[&str] = &["vip", "acl", "service", "service.server", "service.route", "cluster.member"];
/// The number of lines that are examined to recognise another file format.
const LINES_EXAMINED_MAX: usize = 200;

/// The first characters of other file formats, and their descriptions.
const KINDS: &[(&str, &str)] =
    &[("-----BEGIN ", "a certificate or a key in PEM form"), ("{", "JSON"), ("<", "XML or HTML")];

/// Recognises a file that is not TOML at all. Call this only after parsing has failed.
pub(crate) fn other_format(text: &str) -> Option<(Range<usize>, Fault)> {
    let content = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<&str> = content.take(LINES_EXAMINED_MAX).collect();
    let first = lines.first()?;
    let like_toml = |line: &&&str| line.starts_with('[') || key_of(line).is_some();
    // Continuation lines of a list or string say nothing about the format.
    let is_significant = |line: &&&str| !line.starts_with(['"', '\'', ']', '}', ',']);
    let (good, all) = (lines.iter().filter(like_toml).count(), lines.iter().filter(is_significant).count());
    if good * 2 > all {
        return None;
    }
    let at = text.find(first).unwrap_or(0);
    let known = KINDS.iter().find(|(begins, _)| first.starts_with(begins)).map(|(_, what)| *what);
    let program = lines.iter().filter(|line| !like_toml(line)).find_map(|line| Program::of_line(line));
    if let (None, Some(program)) = (known, program) {
        let name = if program == Program::Haproxy { "HAProxy" } else { program.name() };
        let what = format!("this is a configuration of {name}, not TOML");
        return Some((at..at + first.len(), Fault::new(what, "`cygnet config import` translates it")));
    }
    let yaml = || (first.starts_with("---") || first.ends_with(':')).then_some("YAML");
    let what = match known.or_else(yaml) {
        Some(kind) => format!("this is {kind}, not TOML"),
        None => format!("this is not TOML: \"{}\" is neither a [table] nor `key = value`", shortened(first)),
    };
    Some((at..at + first.len(), Fault::new(what, "pass the cluster file or the node file")))
}

/// The key of `key = value`.
fn key_of(line: &str) -> Option<&str> {
    let (key, _) = line.split_once('=')?;
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '"');
    let key = key.trim();
    (!key.is_empty() && key.chars().all(plain)).then_some(key)
}

/// Moves a parser error to the mistyped character, and adds a remedy.
pub(crate) fn explain(text: &str, at: &Range<usize>, message: &str) -> (Range<usize>, Fault) {
    let begin = text.get(..at.start).and_then(|before| before.rfind('\n')).map_or(0, |newline| newline + 1);
    let rest = text.get(begin..).unwrap_or_default();
    let line = rest.lines().next().unwrap_or_default();
    let found = |wanted: &[char]| {
        let (offset, char) = line.char_indices().find(|(_, char)| wanted.contains(char))?;
        Some((begin + offset..begin + offset + char.len_utf8(), char))
    };
    if let Some((at, char)) = found(TYPOGRAPHIC) {
        let what = format!("{char} is a typographic quotation mark");
        return (at, Fault::new(what, "write \" before and after the text"));
    }
    if let Some((at, char)) = found(INVISIBLE) {
        let what = format!("there is an invisible character (U+{:04X})", u32::from(char));
        return (at, Fault::new(what, "replace it with a space"));
    }
    if message.contains("duplicate key") {
        return (at.clone(), duplicate(line));
    }
    if let Some(before) = line.trim_end().strip_suffix(';').filter(|before| !before.contains('#')) {
        let at = begin + before.len();
        return (at..at + 1, Fault::new("a line ends without `;` in TOML", "remove it"));
    }
    if let Some((key, value)) = unquoted(line) {
        let at = begin + line.find(value).unwrap_or(0);
        let value = shortened(value);
        let what = format!("the text {value} needs quotes");
        return (at..at + 1, Fault::new(what, format!("write {key} = \"{value}\"")));
    }
    let what = format!("not valid TOML: {}", message.replace('\n', " "));
    (at.clone(), Fault::new(what, "put strings in double quotes, and table names in [brackets]"))
}

fn duplicate(line: &str) -> Fault {
    let head = line.trim().strip_prefix('[').and_then(|rest| rest.split(']').next()).map(str::trim);
    match head.filter(|head| LISTS.contains(head)) {
        Some(head) => Fault::new(format!("[{head}] is defined twice"), format!("write each as [[{head}]]")),
        None => {
            let what = match (head, key_of(line)) {
                (Some(head), _) => format!("[{}] is defined twice", shortened(head)),
                (None, Some(key)) => format!("`{}` is defined twice", shortened(key)),
                (None, None) => "a key is defined twice".to_owned(),
            };
            Fault::new(what, "remove one of the two")
        }
    }
}

/// The key and value of a line whose value is an unquoted string.
fn unquoted(line: &str) -> Option<(&str, &str)> {
    let key = key_of(line)?;
    let value = line.split_once('=')?.1.split('#').next()?.trim();
    let is_text = !value.is_empty()
        && !value.starts_with(['"', '\'', '[', '{'])
        && !value.contains(['"', '\''])
        && value.parse::<f64>().is_err();
    is_text.then_some((key, value))
}

#[cfg(test)]
mod tests {
    use crate::parse_cluster;

    fn messages(text: &str) -> Vec<String> {
        parse_cluster(text, "c").expect_err("it is wrong").iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_semicolon_of_nginx_is_named() {
        for line in ["tls = false;", "names = ['a.test'];"] {
            let problems = parse_cluster(&format!("[[site]]\n{line}\n"), "c").unwrap_err();
            assert!(problems[0].what.contains("without `;`"), "{problems:?}");
        }
    }

    #[test]
    fn a_syntax_error_is_reported_with_its_position() {
        let wrong = [
            (
                "[[vip]]\nname = “www”",
                "c:2:8: “ is a typographic quotation mark; write \" before and after the text",
            ),
            (
                "[[vip]]\nname =\u{a0}\"www\"",
                "c:2:7: there is an invisible character (U+00A0); replace it with a space",
            ),
            (
                "[[vip]]\naddress = 192.0.2.100",
                "c:2:11: the text 192.0.2.100 needs quotes; write address = \"192.0.2.100\"",
            ),
            (
                "[[vip]]\nprotocol = vrrp3 # new",
                "c:2:12: the text vrrp3 needs quotes; write protocol = \"vrrp3\"",
            ),
            (
                "[[service]]\n[service.server]\n[service.server]",
                "c:3:10: [service.server] is defined twice; write each as [[service.server]]",
            ),
            ("[[vip]]\nid = 1\nid = 2", "c:3:1: `id` is defined twice; remove one of the two"),
        ];
        for (text, message) in wrong {
            assert_eq!(messages(text), [message], "{text}");
        }
    }

    #[test]
    fn a_file_of_another_format_gets_one_error() {
        let files = [
            ("! x\ny\n", "c:1:1: this is not TOML: \"! x\" is neither a [table] nor `key = value`"),
            ("vip:\n  - name: www\n    address: 192.0.2.1\n", "c:1:1: this is YAML, not TOML"),
            (
                "-----BEGIN CERTIFICATE-----\nMIIB+jCC=\nabcd\n-----END CERTIFICATE-----\n",
                "c:1:1: this is a certificate or a key in PEM form, not TOML",
            ),
            ("{\"vip\": []}", "c:1:1: this is JSON, not TOML"),
        ];
        for (text, message) in files {
            assert_eq!(
                messages(text),
                [format!("{message}; pass the cluster file or the node file")],
                "{text}"
            );
        }
    }
}

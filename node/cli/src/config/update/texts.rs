//! Merges the running text into the cluster files of a copy. Pure.
//!
//! The node has one text, with absolute paths. The copy has files, and its lines keep the form in which the operator wrote them.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_config::directory::{Part, split};
use cygnet_daemon::operations::configuration::merge::lines::{self, Merged};
use cygnet_daemon::operations::configuration::merge::text::unmarked;
use cygnet_daemon::operations::configuration::source::is_part_name;

/// The file that a directory gets if the running text comes from a single file.
const MAIN_FILE: &str = "cluster.toml";

/// The new texts by the names of their files. An empty one is to be removed.
pub(super) type Texts = BTreeMap<String, Merged>;

/// Merges a single file. One from `config show` keeps the names of a directory's files, as comments.
pub(super) fn merge_file(base: Option<&str>, ours: &str, theirs: &str) -> Merged {
    if split(ours).is_empty() || split(theirs).is_empty() {
        return lines::merge(base.map(unmarked).as_deref(), &unmarked(ours), &unmarked(theirs));
    }
    let uniform = |text: &str| text.trim_end().lines().flat_map(|line| [line, "\n"]).collect::<String>();
    lines::merge(base.map(uniform).as_deref(), &uniform(ours), &uniform(theirs))
}

/// Merges the files of a directory, given as their joined text.
pub(super) fn merge_directory(base: Option<&str>, ours: &str, theirs: &str) -> Texts {
    let our_parts = own_parts(ours);
    let their_parts = parts_of(theirs);
    if ours.is_empty() && their_parts.is_empty() {
        return Texts::from([(MAIN_FILE.to_owned(), Merged { text: unmarked(theirs), conflicts: 0 })]);
    }
    if ours.is_empty() {
        return merge_by_names(&[], &[], &their_parts);
    }
    let base_parts = base.map(parts_of).unwrap_or_default();
    let has_our_layout = base_parts.iter().any(|part| our_parts.iter().any(|our| our.name == part.name));
    // A file from `config show` has the markers of other files in it.
    let is_flat = our_parts == split(ours);
    if has_our_layout && is_flat && !their_parts.is_empty() {
        return merge_by_names(&base_parts, &our_parts, &their_parts);
    }
    merge_as_one(base, ours, theirs)
}

/// Gives the lines that come from `resolved` the form that they have in `written`. Both have the same lines.
pub(super) fn as_written(text: &str, resolved: &str, written: &str) -> String {
    let forms: BTreeMap<&str, &str> = if resolved.lines().count() == written.lines().count() {
        resolved.lines().zip(written.lines()).filter(|(resolved, written)| resolved != written).collect()
    } else {
        BTreeMap::new()
    };
    text.lines().flat_map(|line| [forms.get(line).copied().unwrap_or(line), "\n"]).collect()
}

/// The names in a stored text are anybody's comments, so they count only if an apply could have read such files.
fn parts_of(text: &str) -> Vec<Part> {
    let parts = split(text);
    let names: BTreeSet<&str> = parts.iter().map(|part| part.name.as_str()).collect();
    let is_usable = names.len() == parts.len() && names.iter().all(|name| is_part_name(name));
    if is_usable { parts } else { Vec::new() }
}

fn merge_by_names(base: &[Part], ours: &[Part], theirs: &[Part]) -> Texts {
    let by_name = |parts| -> BTreeMap<&str, &str> {
        <[Part]>::iter(parts).map(|part| (part.name.as_str(), part.text.as_str())).collect()
    };
    let sides = [base, ours, theirs].map(by_name);
    let merge = |name: &str| {
        let [base, ours, theirs] = sides.each_ref().map(|side| side.get(name).copied().unwrap_or_default());
        (name.to_owned(), lines::merge(Some(base), ours, theirs))
    };
    let names: BTreeSet<&str> = ours.iter().chain(theirs).map(|part| part.name.as_str()).collect();
    names.into_iter().map(merge).collect()
}

/// Merges the whole text, and cuts the result where our files began.
fn merge_as_one(base: Option<&str>, joined: &str, theirs: &str) -> Texts {
    let parts = own_parts(joined);
    let texts: Vec<String> = parts.iter().map(|part| unmarked(&part.text)).collect();
    let ours = texts.join("\n");
    let merged = lines::merge(base.map(unmarked).as_deref(), &ours, &unmarked(theirs)).text;
    let all: Vec<&str> = merged.split_inclusive('\n').collect();

    let mut starts = vec![0];
    for text in &texts[..texts.len() - 1] {
        starts.push(starts[starts.len() - 1] + text.lines().count() + 1);
    }
    let mut cuts = lines::follow(&ours, &merged, &starts);
    cuts[0] = 0;
    for index in 1..cuts.len() {
        // Of two equal headers, the comparison may have kept the one in the previous file.
        let line = all.get(cuts[index]).map_or("", |line| line.trim());
        if !line.is_empty() && !line.starts_with(['[', '#']) {
            let header = (cuts[index - 1]..cuts[index]).rfind(|at| all[*at].trim_start().starts_with('['));
            cuts[index] = header.unwrap_or(cuts[index]);
        }
    }
    cuts.push(all.len());
    let cut = |(part, range): (&Part, &[usize])| {
        let text = unmarked(&all[range[0]..range[1]].concat());
        let conflicts = text.lines().filter(|line| *line == lines::CONFLICT_START).count();
        (part.name.clone(), Merged { text, conflicts })
    };
    parts.iter().zip(cuts.windows(2)).map(cut).collect()
}

/// The real files of a joined text, which may have comments like markers in them.
fn own_parts(joined: &str) -> Vec<Part> {
    let mut lines = joined.lines();
    let part = |(name, count): (&str, usize)| {
        // A marker precedes the file, and an empty line follows it.
        let text = lines.by_ref().skip(1).take(count).flat_map(|line| [line, "\n"]).collect();
        lines.next();
        Part { name: name.to_owned(), text }
    };
    cygnet_config::directory::files(joined).map(part).collect()
}

#[cfg(test)]
mod tests {
    use cygnet_config::directory::join;

    use super::*;

    /// A site for each letter; a capital one has another port.
    fn sites(letters: &str) -> String {
        let site = |letter: char| {
            let port = if letter.is_uppercase() { 81 } else { 80 };
            let name = letter.to_ascii_lowercase();
            format!("[[site]]\nnames = ['{name}']\nservers = ['{name}:{port}']\n")
        };
        letters.chars().map(site).collect::<Vec<_>>().join("\n")
    }

    /// `1=ab 2=c` is a directory with `1.toml` and `2.toml`, and `abc` a single file.
    fn text(layout: &str) -> String {
        let part = |word: &str| {
            word.split_once('=').map(|(name, all)| Part { name: format!("{name}.toml"), text: sites(all) })
        };
        let parts: Option<Vec<Part>> = layout.split_whitespace().map(part).collect();
        parts.map_or_else(|| sites(layout), |parts| join("/", &parts).unwrap())
    }

    #[test]
    fn each_change_lands_in_its_file() {
        for (base, ours, theirs, expected) in [
            ("1=a 2=b", "1=A 2=b 3=c", "1=a 2=B 4=d", "1=A 2=B 3=c 4=d"),
            ("1=a 2=b", "1=A 2=b", "1=a", "1=A"),
            ("1=ab 2=c", "1=Ab 2=c", "abC", "1=Ab 2=C"),
            ("1=ab 2=cd", "1=ab 2=cD", "acd", "1=a 2=cD"),
            ("1=a 2=c", "1=a 2=c", "acd", "1=a 2=cd"),
            ("ab", "cluster=Ab", "1=a 2=B", "cluster=AB"),
            ("1=a", "1=a", "../1=b", "1=b"),
            ("", "", "1=a 2=b", "1=a 2=b"),
            ("", "", "ab", "cluster=ab"),
        ] {
            let merged = merge_directory(Some(&text(base)), &text(ours), &text(theirs));
            let parts: Vec<Part> =
                merged.into_iter().map(|(name, merged)| Part { name, text: merged.text }).collect();
            assert_eq!(join("/", &parts).unwrap(), text(expected), "{base}, {ours}, {theirs}");
        }
    }

    #[test]
    fn a_relative_path_stays_relative() {
        let merged = "key = \"/etc/a.key\"\nmax = 2\n";
        assert_eq!(
            as_written(merged, "key = \"/etc/a.key\"\n", "key = 'a.key'\n"),
            "key = 'a.key'\nmax = 2\n"
        );
    }
}

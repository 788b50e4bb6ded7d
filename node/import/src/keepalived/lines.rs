//! keepalived's preprocessor: comments, `include`, `$NAME=` definitions, `@host` conditions, `~SEQ` and `~LST`.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use crate::context::Context;
use crate::input::files::DEPTH_MAX;
use crate::input::{Error, File, Position};

/// Maximum number of bytes that pass through the preprocessor. Definitions and sequences multiply a short file.
const WORK_MAX: usize = 16 << 20;
/// The work that each line costs beyond its length.
const WORK_PER_LINE: usize = 16;
/// `include` and its variants, which differ in what they take for an error.
const INCLUDES: [&str; 6] = ["include", "includer", "includem", "includew", "includeb", "includea"];

/// A line without comments and parameters.
pub(super) type Line = (Position, String);

/// The result for one node.
pub(super) struct Expanded {
    pub(super) lines: Vec<Line>,
    /// The `@host` conditions in the order of their appearance, including those of other nodes.
    pub(super) conditions: Vec<(Position, String)>,
}

/// Expands a file as keepalived does on the node with this configuration ID.
pub(super) fn expand(
    file: &File,
    id: Option<&str>,
    environment: &BTreeMap<String, String>,
    context: &mut Context,
) -> Result<Expanded, Error> {
    let expanded = Expanded { lines: Vec::new(), conditions: Vec::new() };
    let mut expander = Expander { id, environment, context, definitions: HashMap::new(), work: 0, expanded };
    expander.file(file, 0)?;
    Ok(expander.expanded)
}

struct Expander<'e> {
    id: Option<&'e str>,
    environment: &'e BTreeMap<String, String>,
    context: &'e mut Context,
    definitions: HashMap<String, String>,
    work: usize,
    expanded: Expanded,
}

/// Where a line is being expanded.
#[derive(Clone, Copy)]
struct Scope<'s> {
    at: &'s Position,
    directory: &'s Path,
    depth: usize,
}

impl Expander<'_> {
    fn file(&mut self, file: &File, depth: usize) -> Result<(), Error> {
        let mut lines = file.lines();
        while let Some((at, line)) = lines.next() {
            let mut text = without_comment(line);
            let is_definition = text.split_whitespace().take(2).any(|word| definition(word).is_some());
            while is_definition && text.ends_with('\\') {
                text.pop();
                text.push('\n');
                text.push_str(&lines.next().map(|(_, line)| without_comment(line)).unwrap_or_default());
            }
            self.line(text, Scope { at: &at, directory: file.directory(), depth })?;
        }
        Ok(())
    }

    fn line(&mut self, mut text: String, scope: Scope<'_>) -> Result<(), Error> {
        let inner = Scope { depth: scope.depth + 1, ..scope };
        loop {
            self.work += text.len() + WORK_PER_LINE;
            if self.work > WORK_MAX || scope.depth > DEPTH_MAX {
                let what = format!("expands to more than {} MiB or {DEPTH_MAX} levels", WORK_MAX >> 20);
                return Err(Error::at(
                    scope.at,
                    what,
                    "look for a file or a parameter that refers to itself",
                ));
            }
            let line = text.trim();
            if let Some(condition) = line.strip_prefix('@') {
                let (condition, rest) = condition.split_once([' ', '\t']).unwrap_or((condition, ""));
                let host = condition.trim_start_matches('^');
                self.expanded.conditions.push((scope.at.clone(), host.to_owned()));
                if (self.id == Some(host)) == condition.starts_with('^') {
                    return Ok(());
                }
                text = rest.to_owned();
            } else if let Some((name, value)) = definition(line) {
                self.definitions.insert(name.to_owned(), value.trim().to_owned());
                return Ok(());
            } else if line.contains('\n') {
                return line.lines().try_for_each(|line| self.line(line.to_owned(), inner));
            } else if let Some((head, rest)) = line.strip_prefix('~').and_then(|it| it.split_once(')')) {
                return self.repeat(head, rest, inner);
            } else if let Some(replaced) = self.replace_first(line, scope) {
                text = if replaced.contains('\n') { replaced } else { without_comment(&replaced) };
            } else {
                match line.split_once([' ', '\t']) {
                    Some((word, path)) if INCLUDES.contains(&word) => self.include(path.trim(), inner)?,
                    _ if line.is_empty() => {}
                    _ => self.expanded.lines.push((scope.at.clone(), line.to_owned())),
                }
                return Ok(());
            }
        }
    }

    /// Expands `text` once for each round of `SEQ(...` or `LST(...`.
    fn repeat(&mut self, head: &str, text: &str, scope: Scope<'_>) -> Result<(), Error> {
        let mut head = head.to_owned();
        for _ in 0..DEPTH_MAX {
            head = self.replace_first(&head, scope).filter(|it| it.len() < 1024).unwrap_or(head);
        }
        let invalid = || Error::at(scope.at, "invalid ~SEQ or ~LST", "see keepalived.conf(5)");
        let (kind, arguments) = head.split_once('(').ok_or_else(invalid)?;
        let (names, rounds) = match kind.trim() {
            "SEQ" => sequence(arguments, false),
            "SEQx" => sequence(arguments, true),
            "LST" => list(arguments),
            _ => None,
        }
        .ok_or_else(invalid)?;
        for values in rounds {
            for (index, name) in names.iter().enumerate() {
                self.work += WORK_PER_LINE;
                self.definitions.insert(name.clone(), values.get(index).cloned().unwrap_or_default());
            }
            self.line(text.to_owned(), scope)?;
        }
        Ok(())
    }

    /// Replaces the first defined parameter. Later ones wait, because a definition of several lines may change them.
    fn replace_first(&self, line: &str, scope: Scope<'_>) -> Option<String> {
        line.match_indices('$').find_map(|(start, _)| {
            let rest = &line[start + 1..];
            let (name, after) = match rest.strip_prefix('{') {
                Some(rest) => {
                    let (name, after) = rest.split_at(rest.find(['}', '$'])?);
                    (name, after.strip_prefix('}')?)
                }
                None => Some(rest.split_at(rest.find([' ', '\t', '$']).unwrap_or(rest.len())))
                    .filter(|(_, after)| !after.starts_with('$'))?,
            };
            Some(format!("{}{}{after}", &line[..start], self.value(name, scope)?))
        })
    }

    fn value(&self, name: &str, scope: Scope<'_>) -> Option<String> {
        self.definitions.get(name).cloned().or_else(|| match name {
            "_PWD" => Some(self.context.files.name(scope.directory)),
            "_INSTANCE" => self.id.map(str::to_owned),
            "_HASH" => Some("#".to_owned()),
            "_BANG" => Some("!".to_owned()),
            _ => self.environment.get(name.strip_prefix("_ENV ")?.trim()).cloned(),
        })
    }

    fn include(&mut self, pattern: &str, scope: Scope<'_>) -> Result<(), Error> {
        let pattern = pattern.trim_matches('"');
        let directive = self.context.notes.directive(scope.at, &format!("include {pattern}"));
        let mut paths = Vec::new();
        for pattern in alternatives(pattern) {
            paths.extend(self.context.files.matching(&pattern, scope.directory)?);
        }
        if paths.is_empty() {
            let parent = Path::new(pattern).parent().unwrap_or(Path::new(""));
            let directory = self.context.files.resolve(parent, scope.directory).join(".");
            if pattern.contains('*') && directory.is_dir() {
                self.context.notes.not_needed(directive, "no file matches");
            } else {
                let what = "not found, so its settings are missing; for files of another machine, use --root";
                self.context.notes.lost(directive, what);
            }
        }
        for path in paths {
            self.context.notes.translated(directive);
            let file = self.context.files.read(&path)?;
            file.refuse_template("the one below /etc/keepalived")?;
            self.file(&file, scope.depth)?;
        }
        Ok(())
    }
}

/// `#` and `!` begin a comment even inside a word, unless they are in double quotes. A backslash does not help, because
/// keepalived reads its file twice, and the first reading removes it.
fn without_comment(line: &str) -> String {
    let (mut text, mut is_quoted) = (String::new(), false);
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '#' | '!' if !is_quoted => break,
            '\\' => match characters.next() {
                Some('#' | '!') if !is_quoted => break,
                next => text.extend(std::iter::once('\\').chain(next)),
            },
            _ => {
                is_quoted ^= character == '"';
                text.push(character);
            }
        }
    }
    text.trim().to_owned()
}

/// Splits `$NAME=VALUE`.
fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix('$')?.split_once('=')?;
    let is_name = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    is_name.then_some((name, value))
}

/// The names of a repetition's parameters, and their values in each round.
type Rounds = (Vec<String>, Box<dyn Iterator<Item = Vec<String>>>);

/// Parses `NAME, [START, [STEP,]] END`.
fn sequence(arguments: &str, hexadecimal: bool) -> Option<Rounds> {
    let (name, numbers) = arguments.split_once(',')?;
    let number = |text: &str| match text.trim().strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16).ok(),
        None => text.trim().parse().ok(),
    };
    let direction = |start: i64, end: i64| if end < start { -1 } else { 1 };
    let (start, step, end) = match numbers.split(',').map(number).collect::<Option<Vec<_>>>()?[..] {
        [end] => (direction(0, end), direction(0, end), end),
        [start, end] => (start, direction(start, end), end),
        [start, step, end] if step != 0 => (start, step, end),
        _ => return None,
    };
    let values = std::iter::successors(Some(start), move |value| value.checked_add(step))
        .take_while(move |value| if step > 0 { *value <= end } else { *value >= end })
        .map(move |value| vec![if hexadecimal { format!("{value:x}") } else { value.to_string() }]);
    Some((vec![name.trim().to_owned()], Box::new(values)))
}

/// Parses `NAME, A, B` or `{NAME1, NAME2}, {A1, A2}, {B1, B2}`.
fn list(arguments: &str) -> Option<Rounds> {
    let items = |group: &str| group.split(',').map(|item| item.trim().to_owned()).collect::<Vec<_>>();
    let groups: Vec<Vec<String>> = if arguments.trim_start().starts_with('{') {
        arguments.split('}').filter_map(|group| Some(items(group.split_once('{')?.1))).collect()
    } else {
        arguments.split(',').map(items).collect()
    };
    let mut groups = groups.into_iter();
    Some((groups.next()?, Box::new(groups)))
}

/// Expands the first `{a,b}` of a pattern.
fn alternatives(pattern: &str) -> Vec<String> {
    let parts = pattern.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)));
    match parts {
        Some((before, (list, after))) => list.split(',').map(|it| format!("{before}{it}{after}")).collect(),
        None => vec![pattern.to_owned()],
    }
}

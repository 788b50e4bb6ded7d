//! Lists what a script looks at, in all its branches.

use std::collections::{HashMap, HashSet};

use super::subject::{Expanded, Machine, Subject};
use super::syntax::{self, Command, List, Node, Part, Word};
use crate::input::files::DEPTH_MAX;
use crate::syntax::shell::base_name;

/// Maximum length of a value. Variables that refer to each other would double it with each line.
pub(super) const VALUE_BYTES_MAX: usize = 1024;

/// Splits `name=value`.
pub(super) fn assignment(word: &str) -> Option<(&str, &str)> {
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    word.split_once('=').filter(|(name, _)| is_name(name))
}

/// The assignments of a command that does nothing else.
pub(super) fn assignments(words: &[String]) -> Option<Vec<(&str, &str)>> {
    let declares = words.first().is_some_and(|word| matches!(word.as_str(), "export" | "local" | "readonly"));
    let words = Some(&words[usize::from(declares)..]).filter(|words| !words.is_empty())?;
    words.iter().map(|word| assignment(word)).collect()
}

/// Removes the programs that only start the command.
pub(super) fn strip_launchers(words: &mut Vec<String>) {
    loop {
        let count = match words.first().map(|program| base_name(program)) {
            Some("sudo" | "env") => 1,
            Some("timeout") => 2,
            _ => return,
        };
        words.drain(..count.min(words.len()));
    }
}

/// The script of `sh -c SCRIPT`.
pub(super) fn inline_script(words: &[String]) -> Option<&str> {
    let [shell, option, script] = words else { return None };
    (is_shell(shell) && option == "-c").then_some(script.as_str())
}

pub(super) fn is_shell(program: &str) -> bool {
    matches!(base_name(program), "sh" | "ash" | "bash" | "dash")
}

pub(super) fn subjects(
    script: &List,
    variables: HashMap<String, String>,
    machine: &Machine<'_>,
) -> Vec<Subject> {
    let mut inspector =
        Inspector { machine, variables, functions: HashSet::new(), subjects: Vec::new(), depth: 0 };
    inspector.list(script);
    inspector.subjects
}

struct Inspector<'i> {
    machine: &'i Machine<'i>,
    variables: HashMap<String, String>,
    functions: HashSet<String>,
    subjects: Vec<Subject>,
    depth: usize,
}

impl Inspector<'_> {
    fn list(&mut self, list: &List) {
        list.iter().for_each(|(_, node)| self.node(node));
    }

    fn node(&mut self, node: &Node) {
        match node {
            Node::Pipeline(commands) => self.pipeline(commands),
            Node::Not(inner) => self.node(inner),
            Node::Group(list) | Node::Opaque(list) => self.list(list),
            Node::If(branches, otherwise) => {
                for (condition, body) in branches {
                    self.list(condition);
                    self.list(body);
                }
                self.list(otherwise);
            }
            Node::Function(name, body) => {
                self.functions.insert(name.clone());
                self.node(body);
            }
        }
    }

    fn pipeline(&mut self, commands: &[Command]) {
        let pipeline: Vec<_> = commands.iter().map(|command| self.expand(command)).collect();
        if let [only] = &pipeline[..] {
            if let Some(assignments) = assignments(&only.words) {
                return self.variables.extend(
                    assignments.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
                );
            }
            if only.words.first().is_some_and(|name| self.functions.contains(name)) {
                return;
            }
            let script = inline_script(&only.words).filter(|_| self.depth < DEPTH_MAX / 8);
            if let Some(script) = script.and_then(syntax::parse) {
                self.depth += 1;
                self.list(&script);
                self.depth -= 1;
                return;
            }
        }
        self.subjects.push(self.machine.subject(&pipeline));
    }

    fn expand(&mut self, command: &Command) -> Expanded {
        let mut words: Vec<_> = command.words.iter().map(|word| self.word(word)).collect();
        strip_launchers(&mut words);
        let redirections =
            command.redirections.iter().map(|(operator, file)| (operator.clone(), self.word(file)));
        Expanded { words, redirections: redirections.collect() }
    }

    fn word(&mut self, word: &Word) -> String {
        let mut text = String::new();
        for part in word {
            match part {
                Part::Text(part) => text.push_str(part),
                Part::Variable(name) => text.push_str(self.variables.get(name).map_or("$", String::as_str)),
                Part::Output(list) => {
                    let known = self.subjects.len();
                    self.list(list);
                    // As in `kill -0 $(pidof haproxy)`, the output stands for the proxy.
                    let is_of_proxy = self.subjects[known..].iter().any(|it| matches!(it, Subject::Proxy));
                    text.push_str(if is_of_proxy { "$haproxy$nginx" } else { "$" });
                }
            }
        }
        if text.len() > VALUE_BYTES_MAX { "$".to_owned() } else { text }
    }
}

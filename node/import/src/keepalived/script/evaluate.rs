//! Computes the exit status that a script has if its local program responds in a given way. Nothing is run.

use std::collections::HashMap;

use super::inspect::{VALUE_BYTES_MAX, assignments, inline_script, strip_launchers};
use super::request::{Request, Target};
use super::subject::{Expanded, Machine, Subject};
use super::syntax::{self, Command, Link, List, Node, Part, Word};
use crate::input::files::DEPTH_MAX;
use crate::syntax::shell::base_name;

/// Maximum number of commands in one evaluation.
const STEPS_MAX: usize = 200;
/// Stands for `$?` after a failure, which may be any number but 0. No HTTP status has this value.
const FAILED: &str = "99";

/// The state of a machine whose proxy is well.
#[derive(Clone, Copy)]
pub(super) struct World<'w> {
    /// The only request whose response is known, and the only text that is searched in it.
    pub(super) probe: (&'w Target, Option<&'w str>),
    /// `None` if the port is closed.
    pub(super) status: Option<u16>,
    pub(super) has_text: bool,
    pub(super) is_holder: bool,
}

/// Why a list of commands has ended early.
enum Stop {
    Exit,
    Return,
    /// The result depends on something that is not known.
    Unknown,
}

type Flow<T = ()> = Result<T, Stop>;

/// Whether the script succeeds; `None` if that is not known.
pub(super) fn passes(
    script: &List,
    variables: &HashMap<String, String>,
    machine: &Machine<'_>,
    world: World<'_>,
) -> Option<bool> {
    Shell { variables: variables.clone(), ..Shell::new(machine, world) }.passes(script)
}

struct Shell<'s> {
    machine: &'s Machine<'s>,
    world: World<'s>,
    /// A value that is not known has a `$`.
    variables: HashMap<String, String>,
    functions: HashMap<&'s str, &'s Node>,
    /// What the commands have printed, if that is known.
    output: Option<String>,
    status: u8,
    exits_on_error: bool,
    steps: usize,
    depth: usize,
}

impl<'s> Shell<'s> {
    fn new(machine: &'s Machine<'s>, world: World<'s>) -> Self {
        let (variables, functions, output) = (HashMap::new(), HashMap::new(), Some(String::new()));
        Self {
            machine,
            world,
            variables,
            functions,
            output,
            status: 0,
            exits_on_error: false,
            steps: 0,
            depth: 0,
        }
    }

    fn passes(&mut self, script: &'s List) -> Option<bool> {
        match self.list(script, false) {
            Ok(()) | Err(Stop::Exit) => Some(self.status == 0),
            Err(Stop::Return | Stop::Unknown) => None,
        }
    }

    /// In a condition, `set -e` has no effect.
    fn list(&mut self, list: &'s List, is_condition: bool) -> Flow {
        for (at, (link, node)) in list.iter().enumerate() {
            if (*link == Link::AfterSuccess && self.status != 0)
                || (*link == Link::AfterFailure && self.status == 0)
            {
                continue;
            }
            let is_tested = list.get(at + 1).is_some_and(|(next, _)| *next != Link::Always);
            self.node(node, is_condition || is_tested)?;
        }
        Ok(())
    }

    fn node(&mut self, node: &'s Node, is_condition: bool) -> Flow {
        self.steps += 1;
        if self.steps > STEPS_MAX || self.depth > DEPTH_MAX {
            return Err(Stop::Unknown);
        }
        self.depth += 1;
        let flow = self.run(node, is_condition);
        self.depth -= 1;
        flow
    }

    fn run(&mut self, node: &'s Node, is_condition: bool) -> Flow {
        match node {
            Node::Pipeline(commands) => {
                self.pipeline(commands, is_condition)?;
                if self.exits_on_error && !is_condition && self.status != 0 {
                    return Err(Stop::Exit);
                }
            }
            Node::Not(inner) => {
                self.node(inner, true)?;
                self.status = u8::from(self.status == 0);
            }
            Node::Group(list) => self.list(list, is_condition)?,
            Node::If(branches, otherwise) => {
                for (condition, body) in branches {
                    self.list(condition, true)?;
                    if self.status == 0 {
                        return self.list(body, is_condition);
                    }
                }
                if otherwise.is_empty() {
                    self.status = 0;
                }
                self.list(otherwise, is_condition)?;
            }
            Node::Opaque(_) => return Err(Stop::Unknown),
            Node::Function(name, body) => {
                self.functions.insert(name, body);
                self.status = 0;
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, commands: &'s [Command], is_condition: bool) -> Flow {
        let steps = self.steps;
        let pipeline = commands.iter().map(|command| self.expand(command)).collect::<Flow<Vec<_>>>()?;
        if let [only] = &pipeline[..] {
            if let Some(assignments) = assignments(&only.words) {
                // A plain assignment has the status of the command whose output it takes.
                if self.steps == steps || assignments.len() < only.words.len() {
                    self.status = 0;
                }
                self.variables.extend(
                    assignments.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
                );
                return Ok(());
            }
            if let Some(body) = only.words.first().and_then(|name| self.functions.get(name.as_str()).copied())
            {
                return self.call(body, is_condition);
            }
            if let Some(script) = inline_script(&only.words) {
                let script = syntax::parse(script).ok_or(Stop::Unknown)?;
                let mut inner =
                    Shell { steps: self.steps, depth: self.depth, ..Shell::new(self.machine, self.world) };
                let passes = inner.passes(&script).ok_or(Stop::Unknown)?;
                self.steps = inner.steps;
                return self.finish(passes, None, only);
            }
        }
        let (Some(first), Some(last)) = (pipeline.first(), pipeline.last()) else { return Ok(()) };
        match self.machine.subject(&pipeline) {
            Subject::Local(request, text) => self.request(&request, text.as_deref(), last),
            Subject::Holder => self.finish(self.world.is_holder, None, last),
            // A count of the proxy's processes is the usual output.
            Subject::Proxy => {
                let counts = last.words.iter().any(|word| word == "-c" || word == "wc");
                self.finish(true, counts.then(|| "1".to_owned()), last)
            }
            Subject::Nothing if pipeline.len() == 1 => self.builtin(first),
            Subject::Nothing | Subject::Other => Err(Stop::Unknown),
        }
    }

    fn call(&mut self, body: &'s Node, is_condition: bool) -> Flow {
        // The function's arguments replace those of the script.
        self.variables.retain(|name, _| name.parse::<u8>().is_err());
        match self.node(body, is_condition) {
            Err(Stop::Return) => Ok(()),
            flow => flow,
        }
    }

    fn finish(&mut self, succeeds: bool, output: Option<String>, command: &Expanded) -> Flow {
        self.status = u8::from(!succeeds);
        if !command.is_silenced() {
            self.output = self.output.take().zip(output).map(|(earlier, output)| earlier + &output);
        }
        Ok(())
    }

    fn request(&mut self, request: &Request, text: Option<&str>, last: &Expanded) -> Flow {
        let World { probe, status, has_text, is_holder } = self.world;
        if request.target != *probe.0
            || text.is_some_and(|_| text != probe.1)
            || (request.is_to_holder && !is_holder)
        {
            return Err(Stop::Unknown);
        }
        let succeeds = status.is_some_and(|status| status < 400 || !request.fails_on_error);
        let output = match (request.prints_body, request.prints_status) {
            (true, _) => None,
            (false, true) => Some(format!("{:03}", status.unwrap_or(0))),
            (false, false) => Some(String::new()),
        };
        self.finish(succeeds && (text.is_none() || has_text), output, last)
    }

    fn builtin(&mut self, command: &Expanded) -> Flow {
        let mut words: Vec<&str> = command.words.iter().map(String::as_str).collect();
        if let Some(program) = words.first_mut() {
            *program = base_name(program);
        }
        match words[..] {
            [leave @ ("exit" | "return"), ref status @ ..] => {
                self.status =
                    status.first().map_or(Ok(self.status), |it| it.parse()).map_err(|_| Stop::Unknown)?;
                Err(if leave == "exit" { Stop::Exit } else { Stop::Return })
            }
            ["set", flags] if flags.starts_with('-') && flags[1..].chars().all(|it| "eux".contains(it)) => {
                self.exits_on_error |= flags.contains('e');
                self.finish(true, Some(String::new()), command)
            }
            ["[", ref test @ .., "]"] | ["[[", ref test @ .., "]]"] | ["test", ref test @ ..] => {
                self.finish(holds(test).ok_or(Stop::Unknown)?, Some(String::new()), command)
            }
            ["false", ..] => self.finish(false, None, command),
            [":" | "date" | "echo" | "logger" | "printf" | "true", ..] => self.finish(true, None, command),
            _ => Err(Stop::Unknown),
        }
    }

    fn expand(&mut self, command: &'s Command) -> Flow<Expanded> {
        let mut words: Vec<_> = command.words.iter().map(|word| self.word(word)).collect::<Flow<_>>()?;
        strip_launchers(&mut words);
        let redirections =
            command.redirections.iter().map(|(operator, file)| Ok((operator.clone(), self.word(file)?)));
        Ok(Expanded { words, redirections: redirections.collect::<Flow<_>>()? })
    }

    fn word(&mut self, word: &'s Word) -> Flow<String> {
        let mut text = String::new();
        for part in word {
            match part {
                Part::Text(part) => text.push_str(part),
                Part::Variable(name) if name == "?" => {
                    text.push_str(if self.status == 0 { "0" } else { FAILED });
                }
                Part::Variable(name) => text.push_str(self.variables.get(name).map_or("$", String::as_str)),
                Part::Output(list) => {
                    let outer = self.output.replace(String::new());
                    if let Err(Stop::Unknown | Stop::Return) = self.list(list, true) {
                        return Err(Stop::Unknown);
                    }
                    text.push_str(std::mem::replace(&mut self.output, outer).as_deref().unwrap_or("$"));
                }
            }
        }
        if text.len() > VALUE_BYTES_MAX { Err(Stop::Unknown) } else { Ok(text) }
    }
}

/// Evaluates the arguments of `test`.
fn holds(words: &[&str]) -> Option<bool> {
    if words.iter().any(|word| word.contains(['$', '*']))
        || (words.contains(&FAILED) && !words.contains(&"0"))
    {
        return None;
    }
    let [left, operator, right] = *words else { return None };
    let order = || Some(left.parse::<i64>().ok()?.cmp(&right.parse().ok()?));
    Some(match operator {
        "=" | "==" => left == right,
        "!=" => left != right,
        "-eq" => order()?.is_eq(),
        "-ne" => order()?.is_ne(),
        "-lt" => order()?.is_lt(),
        "-le" => order()?.is_le(),
        "-gt" => order()?.is_gt(),
        "-ge" => order()?.is_ge(),
        _ => return None,
    })
}

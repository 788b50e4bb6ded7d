//! Turns each way to say "serve the file if it exists, and otherwise go there" into `try_files`, before anything is translated.
//!
//! The steps of a block are run three times: for a file, for a directory, and for a path that names nothing. What only the last
//! run does becomes a named location. So it does not matter which tests, variables and `break`s spell it.

use std::collections::HashMap;

use super::patterns::PathTest;
use super::{rewrite, variables};
use crate::nginx::tree::{Block, Statement};
use crate::report::{Directive, Notes};

const STEPS: [&str; 5] = ["if", "rewrite", "return", "break", "set"];
const GUARDS: [&str; 5] = ["allow", "deny", "auth_basic", "auth_request", "limit_except"];
const OF_FILES: [&str; 3] = ["expires", "add_header", "access_log"];

/// What the request's path names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entry {
    File,
    Directory,
    Nothing,
}

/// Where the requests for missing files go.
#[derive(Clone)]
struct Detour {
    /// The last argument of `try_files`.
    target: String,
    source: Directive,
    /// The rewrites of a server that leave some paths to the `try_files` of their location.
    partial: Vec<Statement>,
    takes_directories: bool,
    /// Whether it comes before a `try_files`, as an `if` does, or after it, as an `error_page` does.
    is_first: bool,
}

pub(in crate::nginx) fn normalize(main: &mut Block, notes: &mut Notes) {
    // With these, an `error_page` also replaces the responses of servers.
    let intercepts = |it: &Statement| it.name.ends_with("_intercept_errors") && it.args.peek() == ["on"];
    let mut is_intercepted = false;
    main.walk(&mut |statement| is_intercepted |= intercepts(statement));
    Pass { notes, is_intercepted, named: Vec::new() }.visit_servers(main);
}

struct Pass<'p> {
    notes: &'p mut Notes,
    is_intercepted: bool,
    /// The new named locations of the current server.
    named: Vec<Statement>,
}

impl Pass<'_> {
    fn visit_servers(&mut self, block: &mut Block) {
        block.edit(|statements| {
            for statement in statements {
                if statement.name == "http" {
                    self.visit_servers(&mut statement.block);
                } else if statement.name == "server" {
                    self.visit(statement, 0, None);
                    self.named.drain(..).for_each(|location| statement.block.push(location));
                }
            }
        });
    }

    /// `depth` is 0 for a server, and 1 for its locations.
    fn visit(&mut self, owner: &mut Statement, depth: usize, inherited: Option<&Detour>) {
        self.mend_status(&mut owner.block);
        let inherited = inherited.filter(|it| it.is_first || owner.block.get("error_page").is_none());
        let own = self.take_steps(owner, depth).or_else(|| self.take_error_page(&mut owner.block));
        let passed_on = own.as_ref().filter(|it| owner.name == "server" || !it.is_first).or(inherited);
        owner.block.edit(|statements| {
            let locations = statements.iter_mut().filter(|it| it.name == "location" && !is_named(it));
            locations.for_each(|location| self.visit(location, depth + 1, passed_on));
        });
        for detour in own.iter().chain(inherited) {
            self.apply(detour, owner);
        }
    }

    /// With a space, `= 404` names a file and a path that do not exist, which ends in that status too.
    fn mend_status(&mut self, block: &mut Block) {
        let Some(former) = block.get("try_files") else { return };
        let Some(candidates) = former.args.peek().strip_suffix(&["=", "404"].map(str::to_owned)) else {
            return;
        };
        let try_files =
            self.statement("try_files", [candidates, &["=404".to_owned()]].concat(), former.directive);
        former.args.ignore_all();
        set_try_files(block, try_files);
    }

    /// Writes the `try_files` of a block that looks for a file.
    fn apply(&mut self, detour: &Detour, owner: &mut Statement) {
        let block = &owner.block;
        let runs_scripts = block.get("fastcgi_pass").is_some();
        let is_apart =
            !block.any_of(&["internal", "return"]).is_empty() || (is_exact(owner) && has_root(block));
        if is_apart || !can_test_file(owner) {
            return;
        }
        let former = block.get("try_files");
        let mut words: Vec<_> = match former.and_then(|it| it.args.peek().split_last()) {
            Some((last, _)) if !detour.is_first && last != "=404" => return,
            Some((_, candidates)) => candidates.to_vec(),
            None if runs_scripts && !detour.is_first => return,
            None if runs_scripts => vec!["$uri".to_owned()],
            None => vec!["$uri".to_owned(), "$uri/".to_owned()],
        };
        if detour.is_first {
            let names_path = |it: &str| matches!(it, "$uri" | "$fastcgi_script_name");
            if !words.first().is_some_and(|first| names_path(first)) {
                self.notes.lost(detour.source, "a `try_files` looks for the requested file only");
            }
            words.retain(|it| names_path(it) || (it == "$uri/" && !detour.takes_directories));
        }
        let own_target = former.and_then(|it| it.args.peek().last()).filter(|last| last.starts_with('/'));
        words.push(match own_target.filter(|_| !detour.partial.is_empty()) {
            Some(target) => {
                let last =
                    self.statement("rewrite", vec!["^".to_owned(), format!("{target}?")], detour.source);
                self.add_named(detour.partial.iter().chain([&last]), detour.source)
            }
            None => detour.target.clone(),
        });
        former.inspect(|former| self.accept(former));
        let try_files = self.statement("try_files", words, detour.source);
        set_try_files(&mut owner.block, try_files);
    }

    /// Takes the steps out of a block from its first test for the requested file on, if they only divert missing files.
    fn take_steps(&mut self, owner: &mut Statement, depth: usize) -> Option<Detour> {
        let block = &owner.block;
        let all = block.any_of(&STEPS);
        let steps = &all[all.iter().position(|it| file_test(it).is_some())?..];
        let (of_file, _) = run(steps, Entry::File)?;
        let (of_directory, _) = run(steps, Entry::Directory)?;
        let (diverting, has_break) = run(steps, Entry::Nothing)?;
        let same = |one: &[&Statement]| {
            one.iter().map(|it| it.directive).eq(diverting.iter().map(|it| it.directive))
        };
        let only_labels = |found: &[&Statement]| found.iter().all(|it| OF_FILES.contains(&&*it.name));
        // A named location inherits only from the server, so it gets a copy of one location's settings.
        let is_pass = depth == 1 && matches!(diverting[..], [only] if only.name == "proxy_pass");
        let is_not_found =
            matches!(diverting[..], [only] if only.name == "return" && only.args.peek() == ["404"]);
        // After `break`, the new path would stay in the location.
        let is_rewrite = |it: &&Statement| it.name == "rewrite" && (!has_break || it.args.peek().len() > 2);
        let takes_all =
            diverting.last()?.args.peek().first().is_some_and(|pattern| PathTest::takes_all(pattern));
        let runs_scripts = block.get("fastcgi_pass").is_some();
        let fits = match &*owner.name {
            "server" => of_file.is_empty() && suits_server(block),
            _ => can_test_file(owner) && (takes_all || !runs_scripts),
        };
        let is_understood = is_pass || is_not_found || diverting.iter().all(is_rewrite);
        if !fits
            || !is_understood
            || !only_labels(&of_file)
            || !(only_labels(&of_directory) || same(&of_directory))
        {
            return None;
        }

        let source = steps[0].directive;
        if owner.name == "server" {
            let how =
                "a missing file stays in a location that refuses it, splits its path or has its own `root`";
            self.notes.minor(source, how);
        } else if !is_pass && !block.any_of(&GUARDS).is_empty() {
            // The steps run before the access rules of their location, and `try_files` after them.
            self.notes.closed(source, "the access rules of this location hold for missing files too");
        }
        let is_partial = owner.name == "server" && !takes_all && !is_not_found;
        let partial = diverting.iter().filter(|_| is_partial).map(|it| (*it).clone()).collect();
        let takes_directories = same(&of_directory);
        let is_setting = |it: &&Statement| {
            it.name.starts_with("proxy_")
                || it.name == "client_max_body_size"
                || OF_FILES.contains(&&*it.name)
        };
        let settings = block.statements().iter().filter(|it| is_pass && is_setting(it));
        let target =
            if is_not_found { "=404".to_owned() } else { self.add_named(settings.chain(diverting), source) };
        for step in steps {
            let inner =
                step.block.statements().iter().filter(|it| matches!(&*it.name, "break" | "set" | "return"));
            inner.chain([*step]).for_each(|it| self.accept(it));
        }
        let taken: Vec<_> = steps.iter().filter(|it| it.name != "set").map(|it| it.directive).collect();
        let labels: Vec<_> = of_file.into_iter().cloned().collect();
        owner.block.edit(|statements| {
            statements.retain(|it| !taken.contains(&it.directive));
            statements.extend(labels);
        });
        Some(Detour { target, source, partial, takes_directories, is_first: true })
    }

    /// Returns the name of the new location, which no file can have.
    fn add_named<'s>(
        &mut self,
        statements: impl Iterator<Item = &'s Statement>,
        source: Directive,
    ) -> String {
        let name = format!("@missing file {}", self.named.len());
        let mut location = self.statement("location", vec![name.clone()], source);
        statements.for_each(|it| location.block.push(it.clone()));
        self.named.push(location);
        name
    }

    /// Takes an `error_page 404 = TARGET` out of a block.
    fn take_error_page(&mut self, block: &mut Block) -> Option<Detour> {
        let target_of = |page: &Statement| match page.args.peek() {
            [status, change, target] if status == "404" && target.starts_with(['/', '@']) => {
                (change == "=" || (change == "=200" && target.ends_with(".html"))).then(|| target.clone())
            }
            _ => None,
        };
        let found = block.named("error_page").find_map(|page| Some((target_of(page)?, page)));
        let (target, page) = found.filter(|_| !self.is_intercepted)?;
        let source = page.directive;
        self.accept(page);
        self.notes.different(source, "only missing files go there, and their requests keep their method");
        block.edit(|statements| statements.retain(|it| it.directive != source));
        Some(Detour { target, source, partial: Vec::new(), takes_directories: false, is_first: false })
    }

    fn accept(&mut self, statement: &Statement) {
        statement.args.ignore_all();
        self.notes.translated(statement.directive);
    }

    fn statement(&mut self, name: &str, words: Vec<String>, directive: Directive) -> Statement {
        let args = self.notes.words(directive, words);
        args.ignore_all();
        Statement { name: name.to_owned(), args, directive, block: Block::default() }
    }
}

fn set_try_files(block: &mut Block, try_files: Statement) {
    block.edit(|statements| {
        statements.retain(|it| it.name != "try_files");
        statements.push(try_files);
    });
}

/// Whether a block sends files, or runs the script that a whole path names. A test for the file would end any `PATH_INFO`.
fn can_test_file(owner: &Statement) -> bool {
    let ends_with_script = owner.args.peek().last().is_some_and(|pattern| pattern.ends_with("php$"));
    let mut passes = owner.block.statements().iter().filter(|it| it.name.ends_with("_pass"));
    passes.all(|pass| pass.name == "fastcgi_pass" && ends_with_script)
}

fn is_named(location: &Statement) -> bool {
    location.args.peek().concat().starts_with('@')
}

fn is_exact(location: &Statement) -> bool {
    location.args.peek().concat().starts_with('=')
}

fn has_root(block: &Block) -> bool {
    !block.any_of(&["root", "alias"]).is_empty()
}

/// A server's steps run before a location is selected. They equal a `try_files` in each location if all of these look for the
/// same file, and for all clients or none.
fn suits_server(server: &Block) -> bool {
    let root = |block: &Block| block.get("root").map(|it| it.args.peek().to_vec());
    let mut suits = true;
    server.walk(&mut |location| {
        let block = &location.block;
        let refuses_all = matches!(block.any_of(&GUARDS)[..], [only] if only.args.peek() == ["all"]);
        let is_refusal =
            |step: &&Statement| step.name == "return" && step.args.peek().concat().starts_with('4');
        let responds = block.get("fastcgi_pass").is_none()
            && !block.any_of(&["if", "return", "rewrite"]).iter().all(is_refusal);
        suits &= location.name != "location"
            || is_named(location)
            || (!block.statements().iter().any(|it| it.name.ends_with("_pass") && it.name != "fastcgi_pass")
                && (!has_root(block) || root(block) == root(server) || is_exact(location))
                && !responds
                && (refuses_all || block.any_of(&GUARDS).is_empty())
                && block.get("try_files").is_none_or(|it| !it.args.peek().concat().contains('@')));
    });
    suits
}

/// The operator of an `if` that tests the requested file.
fn file_test(statement: &Statement) -> Option<String> {
    let text = statement.args.peek().concat();
    let (operator, file) = text.strip_prefix('(')?.strip_suffix(')')?.split_once('$')?;
    let is_test = statement.name == "if" && matches!(operator.trim_start_matches('!'), "-f" | "-d" | "-e");
    (is_test && matches!(file, "request_filename" | "document_root$uri")).then(|| operator.to_owned())
}

/// The directives that take effect for an entry, and whether `break` ends them. `None` if that depends on anything else.
fn run<'s>(steps: &[&'s Statement], entry: Entry) -> Option<(Vec<&'s Statement>, bool)> {
    let mut values: HashMap<&str, String> = HashMap::new();
    let mut effective = Vec::new();
    for step in steps {
        let holds = match file_test(step) {
            _ if step.name != "if" => true,
            Some(operator) => {
                let exists = match operator.chars().last()? {
                    'f' => entry == Entry::File,
                    'd' => entry == Entry::Directory,
                    _ => entry != Entry::Nothing,
                };
                exists != operator.starts_with('!')
            }
            None => {
                let (variable, operator, operand) = rewrite::split_condition(step)?;
                let sets = |it: &&Statement| it.block.named("set").any(|set| set.arg(0) == variable);
                steps.iter().any(sets).then_some(())?;
                rewrite::holds(values.get(variable).map_or("", String::as_str), operator, operand)?
            }
        };
        let inner = if step.name == "if" { step.block.statements() } else { std::slice::from_ref(*step) };
        for statement in inner.iter().filter(|_| holds) {
            match (&*statement.name, statement.args.peek()) {
                ("break", _) => return Some((effective, true)),
                ("set", [name, value]) => {
                    let known = |inner: &str| values.get(&*format!("${inner}")).cloned();
                    // A variable that is not set yet is empty.
                    let value = variables::substitute(value, str::to_owned, |inner| {
                        known(inner).or_else(|| (name.strip_prefix('$') == Some(inner)).then(String::new))
                    })?;
                    values.insert(name, value);
                }
                _ => effective.push(statement),
            }
        }
    }
    Some((effective, false))
}

//! Resolves `include`, in the output of `nginx -T` or on disk, and registers each directive.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::catalog;
use super::syntax::{self, Parsed};
use super::tree::{Block, Statement, holds_directives};
use crate::context::Context;
use crate::input::files::{DEPTH_MAX, TOTAL_BYTES_MAX};
use crate::input::{Error, File};
use crate::report::Directive;
use crate::syntax::wildcard;

const DUMP_HEADER: &str = "# configuration file ";
const USUAL_DIRECTORY: &str = "/etc/nginx";

pub(super) struct Configuration {
    pub(super) main: Block,
    /// Where relative paths start, on nginx's machine.
    pub(super) directory: PathBuf,
}

pub(super) fn read(files: &[File], context: &mut Context) -> Result<Configuration, Error> {
    let (mut main, mut directory) = (Block::default(), None);
    for file in files {
        let dump = split_dump(file);
        let first = dump.first().unwrap_or(file);
        let parent = Path::new(&*first.name).parent().filter(|parent| parent.is_absolute());
        directory = directory.or(parent.map(Path::to_owned));
        let dumped = dump.iter().map(|file| (file.path.as_path(), file)).collect();
        let mut reader = Reader { context, dumped, directory: first.directory(), included_bytes: 0 };
        reader.add(syntax::parse(first)?, &mut main, None, 0)?;
    }
    Ok(Configuration { main, directory: directory.unwrap_or_else(|| USUAL_DIRECTORY.into()) })
}

/// The files in the output of `nginx -T`, beginning with the main one; none if this is a plain file.
fn split_dump(dump: &File) -> Vec<File> {
    let mut files: Vec<File> = Vec::new();
    for line in dump.text.lines() {
        match (
            line.trim().strip_prefix(DUMP_HEADER).and_then(|rest| rest.strip_suffix(':')),
            files.last_mut(),
        ) {
            (Some(path), _) => files.push(File { name: path.into(), path: path.into(), text: String::new() }),
            _ if line.starts_with("nginx: ") => {}
            (None, Some(file)) => file.text.extend([line, "\n"]),
            // A dump has no statement before its first header.
            (None, None) if line.contains([';', '{']) => break,
            (None, None) => {}
        }
    }
    files
}

struct Reader<'r> {
    context: &'r mut Context,
    /// The files of a dump. Without any, includes are read from disk.
    dumped: BTreeMap<&'r Path, &'r File>,
    directory: &'r Path,
    included_bytes: usize,
}

impl Reader<'_> {
    /// Appends statements to a block. With an `owner`, they are its entries rather than directives.
    fn add(
        &mut self,
        statements: Vec<Parsed>,
        block: &mut Block,
        owner: Option<Directive>,
        depth: usize,
    ) -> Result<(), Error> {
        for Parsed { at, mut words, block: inner } in statements {
            if depth > DEPTH_MAX || self.included_bytes > TOTAL_BYTES_MAX {
                let what = "the includes are nested too deeply, or repeated too often";
                return Err(Error::at(&at, what, "look for files that include each other"));
            }
            let name = words.remove(0);
            let directive = owner.unwrap_or_else(|| self.context.notes.directive(&at, &shown(&name, &words)));
            let args = self.context.notes.words(directive, words);
            let mut statement = Statement { name, args, directive, block: Block::default() };
            if statement.name == "include" {
                let files = self.included_files(statement.arg(0))?;
                for file in &files {
                    self.included_bytes += file.text.len();
                    self.add(syntax::parse(file)?, block, owner, depth + 1)?;
                }
                // The entries of a block such as `map` have the verdict of their block.
                let is_found = !files.is_empty();
                if (owner.is_some() && is_found) || self.judge_include(&statement, is_found, depth == 0) {
                    continue;
                }
            }
            let owner = owner.or((!holds_directives(&statement.name)).then_some(directive));
            self.add(inner, &mut statement.block, owner, depth + 1)?;
            block.push(statement);
        }
        Ok(())
    }

    fn included_files(&mut self, pattern: &str) -> Result<Vec<File>, Error> {
        if self.dumped.is_empty() {
            let files = &mut self.context.files;
            let paths = files.matching(pattern, self.directory)?;
            let read = |path: &PathBuf| {
                let file = files.read(path)?;
                file.refuse_template("the output of `nginx -T`").map(|()| file)
            };
            return paths.iter().map(read).collect();
        }
        let pattern = self.directory.join(pattern);
        if let Some(file) = self.dumped.get(pattern.as_path()) {
            return Ok(vec![File::clone(file)]);
        }
        let start: PathBuf = pattern
            .iter()
            .take_while(|part| !part.to_string_lossy().contains(['*', '?', '[', '\\']))
            .collect();
        let below = self.dumped.range(start.as_path()..).take_while(|(path, _)| path.starts_with(&start));
        let matching = below.filter(|(path, _)| matches_path(&pattern, path));
        Ok(matching.map(|(_, file)| File::clone(file)).collect())
    }

    /// Returns false if the file or directory is missing and may have restricted access. Such an `include` stays in the tree.
    fn judge_include(&mut self, include: &Statement, is_found: bool, is_top_level: bool) -> bool {
        let (notes, directive, path) = (&mut self.context.notes, include.directive, include.arg(0));
        if is_found {
            notes.translated(directive);
        } else if path.contains(['*', '?', '[']) {
            let directory = Path::new(path).parent().unwrap_or(Path::new(""));
            let is_known = !self.dumped.is_empty()
                || self.context.files.resolve(directory, self.directory).join(".").is_dir();
            // Distributions load modules in this way. Outside all blocks, nothing restricts access.
            if is_known || (is_top_level && path.contains("modules")) {
                notes.not_needed(directive, "no file matches");
            } else {
                notes.lost(
                    directive,
                    "the directory is missing; import the output of `nginx -T`, which has all files",
                );
                return false;
            }
        } else if path.ends_with("mime.types") {
            notes.not_needed(directive, "Cygnet has its own table of media types");
        } else {
            notes
                .lost(directive, "the file is missing; import the output of `nginx -T`, which has all files");
            return path.ends_with("_params") || path.ends_with("options-ssl-nginx.conf");
        }
        true
    }
}

fn matches_path(pattern: &Path, path: &Path) -> bool {
    let mut parts = pattern.iter().zip(path);
    pattern.iter().count() == path.iter().count()
        && parts.all(|(pattern, name)| wildcard::matches(&pattern.to_string_lossy(), &name.to_string_lossy()))
}

/// A statement for the report, without the arguments that may be secrets.
fn shown(name: &str, args: &[String]) -> String {
    let tests_target = |variable: &&str| args.iter().take(2).any(|arg| arg.ends_with(variable));
    let public = match name {
        "if" if args
            .iter()
            .take(2)
            .any(|arg| matches!(arg.trim_start_matches(['(', '!']), "-f" | "-d" | "-e")) =>
        {
            args.len()
        }
        "if" if !["$host", "$scheme", "$request_method", "$uri"].iter().any(tests_target) => 1,
        "proxy_set_header" | "grpc_set_header" | "add_header" => {
            1 + usize::from(args.get(1).is_some_and(|value| value.starts_with('$')))
        }
        "return" if !args.first().is_some_and(|status| status.starts_with('3')) => 1,
        "set" | "sub_filter" => 1,
        "env" => 0,
        _ if catalog::has_public_arguments(name) => args.len(),
        _ => 0,
    };
    let quote =
        |arg: &String| if arg.is_empty() || arg.contains(' ') { format!("\"{arg}\"") } else { arg.clone() };
    let mut words = vec![name.to_owned()];
    let is_pattern =
        |at: usize| matches!((name, at), ("location" | "server_name" | "if", _) | ("rewrite", 0));
    let shorten = |(at, arg): (usize, &String)| match arg.split_once('?') {
        Some((before, query)) if !query.is_empty() && !is_pattern(at) => quote(&format!("{before}?...")),
        _ => quote(arg),
    };
    words.extend(args.iter().enumerate().take(public).map(shorten));
    words.extend((args.len() > public).then(|| "...".to_owned()));
    words.join(" ")
}

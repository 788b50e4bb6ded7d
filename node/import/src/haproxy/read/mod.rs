//! Reads the files into sections, as HAProxy does.

mod conditional;
mod section;
mod words;

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use conditional::Blocks;
pub(super) use section::{Config, Line, Lines, Section};

use crate::input::{Error, File, Position, Sources};
use crate::report::Notes;

/// The version that is assumed if HAProxy's own is not known.
const ASSUMED_VERSION: Version = Version(3, 0);

const SECTIONS: [&str; 19] = [
    "global",
    "defaults",
    "frontend",
    "backend",
    "listen",
    "userlist",
    "resolvers",
    "peers",
    "mailers",
    "cache",
    "program",
    "http-errors",
    "ring",
    "log-forward",
    "log-profile",
    "fcgi-app",
    "crt-store",
    "traces",
    "acme",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(pub(super) u32, pub(super) u32);

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['.', '-']).map(str::parse);
        Some(Self(numbers.next()?.ok()?, numbers.next().unwrap_or(Ok(0)).ok()?))
    }
}

struct Reader<'a> {
    notes: &'a mut Notes,
    environment: BTreeMap<String, String>,
    config: Config,
    /// The lines of the latest `defaults`, and of each by its name.
    defaults: HashMap<Option<String>, Rc<[Rc<Line>]>>,
}

pub(super) fn read(sources: &Sources, notes: &mut Notes) -> Result<Config, Error> {
    let config = Config {
        global: Lines::default(),
        sections: Vec::new(),
        backends: HashMap::new(),
        version: sources.haproxy_version.map_or(ASSUMED_VERSION, |(major, minor)| Version(major, minor)),
        directory: sources.haproxy.first().map(|file| file.directory().to_owned()).unwrap_or_default(),
    };
    let mut reader =
        Reader { notes, environment: sources.environment.clone(), config, defaults: HashMap::new() };
    for file in &sources.haproxy {
        reader.read_file(file, sources.haproxy_version.is_some())?;
    }
    Ok(reader.config)
}

impl Reader<'_> {
    fn read_file(&mut self, file: &File, knows_version: bool) -> Result<(), Error> {
        let mut blocks = Blocks::default();
        for (at, text) in file.lines() {
            let invalid = |what| Error::at(&at, what, "correct the line; `haproxy -c` shows more");
            let lookup = |name: &str| self.environment.get(name).cloned();
            let line = words::split(text, &lookup).map_err(invalid)?;
            let Some((keyword, arguments)) = line.words.split_first() else { continue };
            if keyword.contains('\u{a0}') && !blocks.hides() {
                return Err(Error::at(&at, "the line has a no-break space", "replace it by an ordinary one"));
            }
            if keyword.starts_with('.') {
                blocks.apply((keyword, arguments), self.config.version, &lookup).map_err(invalid)?;
                let id = self.notes.directive(&at, keyword);
                if (text.contains("version_") && !knows_version) || text.contains("feature(") {
                    let Version(major, minor) = self.config.version;
                    self.notes
                        .different(id, format!("evaluated for a usual build of HAProxy {major}.{minor}"));
                }
                self.notes.translated(id);
            } else if blocks.hides() {
                let id = self.notes.directive(&at, keyword);
                self.notes.not_needed(id, "an `.if` hides the line");
            } else {
                self.add(&at, line)?;
            }
        }
        if blocks.is_open() {
            return Err(Error::at(&file.at(0), "an `.if` is not closed", "add `.endif`"));
        }
        if !file.text.is_empty() && !file.text.ends_with('\n') {
            let id = self.notes.directive(&file.at(file.text.lines().count()), "end of file");
            let how = "the last line has no line feed: check that the file is complete, because HAProxy refuses it since 2.3";
            self.notes.different(id, how);
        }
        Ok(())
    }

    fn add(&mut self, at: &Position, words::Line { mut words, unset }: words::Line) -> Result<(), Error> {
        let id = self.notes.directive(at, &shown(&words));
        for name in &unset {
            self.notes.lost(
                id,
                format!("the variable {name} has no value here; set it as for HAProxy, and import again"),
            );
        }
        modernize(&mut words);
        let line = Line { id, words: self.notes.words(id, words), is_incomplete: !unset.is_empty() };
        if SECTIONS.contains(&line.word(0)) {
            return self.open(at, line);
        }
        let Some(section) = self.config.sections.last_mut() else {
            let remedy = "begin with `global` or `defaults`, and pass the files in HAProxy's order";
            return Err(Error::at(at, "the line is in no section", remedy));
        };
        let line = Rc::new(line);
        section.lines.push(Rc::clone(&line));
        if section.kind() == "global" {
            self.change_environment(&line);
            self.config.global.push(line);
        }
        Ok(())
    }

    fn open(&mut self, at: &Position, head: Line) -> Result<(), Error> {
        if let Some(section) = self.config.sections.last().filter(|section| section.kind() == "defaults") {
            let lines: Rc<[_]> = section.inherited.iter().chain(&section.lines.own).cloned().collect();
            self.defaults.insert(Some(section.name().to_owned()), Rc::clone(&lines));
            self.defaults.insert(None, lines);
        }
        let is_proxy = matches!(head.word(0), "frontend" | "backend" | "listen");
        let inherited = match head.value("from") {
            Some(name) => self.defaults.get(&Some(name.to_owned())).cloned().ok_or_else(|| {
                Error::at(
                    at,
                    "there is no earlier `defaults` of this name",
                    "pass all files, in HAProxy's order",
                )
            })?,
            None => self.defaults.get(&None).filter(|_| is_proxy).cloned().unwrap_or_default(),
        };
        let section = Section { head, lines: Lines::new(inherited) };
        if section.is_backend() {
            self.config.backends.entry(section.name().to_owned()).or_insert(self.config.sections.len());
        }
        self.config.sections.push(section);
        Ok(())
    }

    fn change_environment(&mut self, line: &Line) {
        let (name, value) = (line.word(1).to_owned(), line.word(2).to_owned());
        match line.word(0) {
            "setenv" => drop(self.environment.insert(name, value)),
            "presetenv" => drop(self.environment.entry(name).or_insert(value)),
            "unsetenv" => self.environment.retain(|name, _| !line.words_from(1).contains(name)),
            "resetenv" => self.environment.retain(|name, _| line.words_from(1).contains(name)),
            _ => return,
        }
        self.notes.translated(line.id);
    }
}

/// Replaces the keywords of old versions that have an exact successor.
fn modernize(words: &mut Vec<String>) {
    let at = usize::from(words[0] == "timeout" && words.len() > 1);
    let successor = match words[at].as_str() {
        "contimeout" => ["timeout", "connect"],
        "clitimeout" => ["timeout", "client"],
        "srvtimeout" => ["timeout", "server"],
        "redispatch" | "redisp" => ["option", "redispatch"],
        _ => return,
    };
    words.splice(..=at, successor.map(str::to_owned));
}

/// The first words of a line, for the report. Passwords can stand in many places, but not in these.
fn shown(words: &[String]) -> String {
    let second = words.get(1).map_or("", String::as_str);
    let count = match words[0].as_str() {
        "http-request" | "http-response" | "http-after-response" if second.ends_with("-header") => 3,
        "http-request" if second == "redirect" => 4,
        "redirect" => 3,
        "server" | "timeout" | "errorfile" | "tcp-request" | "no" | "log" | "cookie" | "stick" => 3,
        "http-request"
        | "http-response"
        | "http-after-response"
        | "tcp-check"
        | "http-check"
        | "option"
        | "stats"
        | "acl"
        | "bind"
        | "use_backend"
        | "default_backend"
        | "balance"
        | "mode"
        | "maxconn"
        | "retries"
        | "user"
        | "group"
        | "monitor"
        | "monitor-uri"
        | "capture"
        | "filter"
        | "compression"
        | "server-template"
        | "use-server"
        | "nameserver"
        | "hold" => 2,
        keyword if SECTIONS.contains(&keyword) => 2,
        _ => 1,
    };
    let more = if words.len() > count { " ..." } else { "" };
    crate::report::secrets::without_queries(&words[..count.min(words.len())].join(" ")) + more
}

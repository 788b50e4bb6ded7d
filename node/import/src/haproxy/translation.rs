//! The state that all parts of one translation share.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::backend::Affinity;
use super::read::{Config, Section};
use super::users::Login;
use super::values::duration;
use crate::context::Context;
use crate::draft::{Draft, Table, duration_text};
use crate::input::Files;
use crate::report::notes::Use;
use crate::report::{Directive, Notes};

pub(super) struct Translation<'a> {
    pub(super) config: &'a Config,
    pub(super) notes: &'a mut Notes,
    pub(super) draft: &'a mut Draft,
    pub(super) files: &'a mut Files,
    pub(super) proxy_ports: &'a mut HashSet<u16>,
    pub(super) password_files: HashMap<Login, String>,
    /// The keys and OCSP responses that a `crt-store` names, by the path at which they would otherwise be.
    pub(super) stored_files: HashMap<String, String>,
    /// The proxies that are part of the result, by their first line.
    pub(super) translated: HashSet<Directive>,
    /// The backends whose servers are part of the result, by their index.
    pub(super) reached: HashSet<usize>,
    pub(super) affinity: Affinity,
    /// The first service that binds clients by each stick table, with its rule, by the first line of the table's section.
    pub(super) stick_tables: HashMap<Directive, (Use, Directive)>,
    /// Whether a server in the result has a host name.
    pub(super) has_host_names: bool,
    access_lists: HashMap<Vec<String>, String>,
}

/// A value with the line that sets it.
pub(super) type Setting<T> = (T, Directive);

impl<'a> Translation<'a> {
    pub(super) fn new(config: &'a Config, context: &'a mut Context) -> Self {
        Self {
            config,
            notes: &mut context.notes,
            draft: &mut context.draft,
            files: &mut context.files,
            proxy_ports: &mut context.proxy_ports,
            password_files: HashMap::new(),
            stored_files: HashMap::new(),
            translated: HashSet::new(),
            reached: HashSet::new(),
            affinity: Affinity::of(config),
            stick_tables: HashMap::new(),
            has_host_names: false,
            access_lists: HashMap::new(),
        }
    }

    /// Where a file that the configuration names is on this machine.
    pub(super) fn locate(&self, named: &str) -> PathBuf {
        self.files.resolve(named, &self.config.directory)
    }

    /// Reads a certificate or page.
    pub(super) fn read_bytes(&self, named: &str) -> Option<Vec<u8>> {
        self.files.read_uncounted(&self.locate(named)).ok()
    }

    /// The lines of a list or map, without comments and empty lines.
    pub(super) fn read_list(&mut self, named: &str) -> Option<Vec<String>> {
        let file = self.files.read(&self.locate(named)).ok()?;
        let lines =
            file.text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Some(lines.map(str::to_owned).collect())
    }

    /// The keys and values of a map.
    pub(super) fn read_map(&mut self, named: &str) -> Option<Vec<(String, String)>> {
        let split = |line: &String| {
            let (key, value) = line.split_once([' ', '\t']).unwrap_or((line, ""));
            (key.to_owned(), value.trim().to_owned())
        };
        Some(self.read_list(named)?.iter().map(split).collect())
    }

    /// The absolute path of a certificate or CA file. `base` is the global keyword for its directory.
    pub(super) fn absolute(&mut self, named: &str, base: &str) -> String {
        if named.starts_with('/') {
            return named.to_owned();
        }
        if let Some(line) = self.config.global.last(base) {
            self.notes.translated(line.id);
            return format!("{}/{named}", line.word(1).trim_end_matches('/'));
        }
        self.on_node(named)
    }

    /// The absolute path of a file that the configuration names.
    pub(super) fn on_node(&self, named: &str) -> String {
        self.files.absolute_name(&self.locate(named))
    }

    /// The name of an access list with these entries, which is added if it is new.
    pub(super) fn access_list(
        &mut self,
        wanted: &str,
        entries: Vec<String>,
        sources: &[Directive],
    ) -> String {
        let name = self.access_lists.entry(entries).or_insert_with_key(|entries| {
            let name = self.draft.acl_names.unique(wanted);
            let mut acl = Table::new(sources.iter().copied());
            acl.set("name", &name, None).set("entries", entries.clone(), None);
            self.draft.cluster.push("acl", acl);
            name
        });
        name.clone()
    }

    /// The value of `timeout KIND`. HAProxy takes 0 for none.
    pub(super) fn timeout(&mut self, section: &Section, kind: &str) -> Option<Setting<Duration>> {
        let line = section.all("timeout").rfind(|line| line.word(1) == kind)?;
        Some((self.duration(line.word(2), line.id)?, line.id)).filter(|(time, _)| !time.is_zero())
    }

    pub(super) fn duration(&mut self, text: &str, source: Directive) -> Option<Duration> {
        let parsed = duration(text);
        if parsed.is_none() {
            self.notes.lost(source, "the time is malformed, so a default applies");
        }
        parsed
    }

    pub(super) fn number(&mut self, text: &str, source: Directive) -> Option<u32> {
        let parsed = text.parse().ok();
        if parsed.is_none() {
            self.notes.lost(source, "the number is malformed, so a default applies");
        }
        parsed
    }

    /// Sets a time, moved into the range that the key allows.
    pub(super) fn set_time(
        &mut self,
        (table, key): (&mut Table, &str),
        (time, source): Setting<Duration>,
        range: RangeInclusive<Duration>,
    ) {
        let allowed = time.clamp(*range.start(), *range.end());
        if allowed != time {
            let how = format!("`{key}` is {}, the nearest value that Cygnet allows", duration_text(allowed));
            self.notes.different(source, how);
        }
        table.set(key, allowed, [source]);
    }
}

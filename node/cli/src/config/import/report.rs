//! The report of an import, for people and as JSON.

use std::borrow::Borrow;
use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;

use cygnet_import::draft::INSTALL_DIRECTORY;
use cygnet_import::parts::PARTS_DIRECTORY;
use cygnet_import::{Disposition, ImportResult, Note, Severity, SiteSummary, Sources};
use serde::Serialize;

use crate::output::{Colour, Screen};

/// Maximum number of directives below one message, unless the output is wide.
const EXAMPLES_MAX: usize = 3;
/// Maximum number of messages in a section, of directives below one in a pipe, and of files, unless the output is wide.
const LISTED_MAX: usize = 50;

const SECTIONS: [(Severity, &str, Option<Colour>); 6] = [
    (Severity::Open, "Open (these protections no longer hold):", Some(Colour::Bad)),
    (Severity::Broken, "Broken (these requests now fail):", Some(Colour::Bad)),
    (Severity::Lost, "Lost:", Some(Colour::Bad)),
    (Severity::Different, "Different:", Some(Colour::Warning)),
    (Severity::Minor, "Slightly different:", None),
    (Severity::NotNeeded, "Not needed:", None),
];

/// The number of directives by their most serious verdict.
#[derive(Default, Serialize)]
struct Counts {
    translated: usize,
    not_needed: usize,
    different: usize,
    lost: usize,
}

#[derive(Serialize)]
pub(super) struct Report<'r> {
    read: Vec<&'r str>,
    written: Vec<String>,
    virtual_addresses: usize,
    services: usize,
    sites: &'r [SiteSummary],
    counts: Counts,
    notes: &'r [Note],
    steps: Vec<String>,
}

impl<'r> Report<'r> {
    /// `directory` is where the files were written, if they were.
    pub(super) fn new(sources: &'r Sources, outcome: &'r ImportResult, directory: Option<&Path>) -> Self {
        let shown = |directory: &Path, path: &str| {
            directory.strip_prefix(".").unwrap_or(directory).join(path).display().to_string()
        };
        let (mut written, mut steps) = (Vec::new(), outcome.steps.clone());
        if let Some(directory) = directory {
            written.extend(outcome.files.iter().map(|file| shown(directory, &file.path)));
            let files = shown(directory, "files");
            let parts = outcome.files.iter().filter(|file| file.path.starts_with(PARTS_DIRECTORY));
            let parts: Vec<_> = parts.map(|file| String::from_utf8_lossy(&file.content)).collect();
            if !parts.is_empty() {
                let directory = directory.display();
                steps.push(format!("Name the directory {directory} wherever a guide has cluster.toml."));
            }
            let cluster = parts.concat() + outcome.text("cluster.toml").unwrap_or_default();
            if cluster.contains("shared:files/") {
                steps.push(format!("Keep {files} beside cluster.toml: `cygnet config apply` reads it."));
            }
            if cluster.contains(&format!("{INSTALL_DIRECTORY}/files/")) {
                steps.push(format!(
                    "Copy {files} to {INSTALL_DIRECTORY}/files on each node, with cygnet as its owner."
                ));
            }
            steps.push(last_step(outcome).to_owned());
        }
        Self {
            read: sources.files().map(|file| &*file.name).collect(),
            written,
            virtual_addresses: outcome.virtual_addresses,
            services: outcome.services,
            sites: &outcome.sites,
            counts: count(&outcome.notes),
            notes: &outcome.notes,
            steps,
        }
    }

    /// The summary comes last, where it stays on the screen.
    pub(super) fn print(&self, screen: &mut Screen<'_>) -> io::Result<()> {
        self.print_notes(screen)?;
        self.print_sites(screen)?;
        let Counts { translated, not_needed, different, lost } = self.counts;
        let plural =
            |count: usize, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
        let addresses = plural(self.virtual_addresses, "virtual address", "virtual addresses");
        let written =
            if self.written.is_empty() { "nothing".to_owned() } else { listed(&self.written, screen) };
        let lines = [
            ("Read:       ", listed(&self.read, screen)),
            (
                "Directives: ",
                format!(
                    "{translated} translated, {not_needed} not needed, {different} different, {lost} lost"
                ),
            ),
            ("Result:     ", format!("{addresses}, {}", plural(self.services, "service", "services"))),
            ("Wrote:      ", written),
        ];
        for (head, text) in lines {
            screen.print_advice(head, head.len(), &text, "")?;
        }
        let minor = by_message(self.notes.iter().filter(|note| note.severity == Severity::Minor)).len();
        if minor > 0 && !screen.is_wide() {
            let hidden = plural(minor, "slight difference", "slight differences");
            screen.line(&format!("Not shown:  {hidden} (-o wide)"))?;
        }
        if !self.steps.is_empty() {
            screen.line("")?;
            screen.line("Next:")?;
        }
        for (index, step) in self.steps.iter().enumerate() {
            let head = format!("{:3}. ", index + 1);
            screen.print_advice(&head, head.len(), step, "")?;
        }
        Ok(())
    }

    fn print_sites(&self, screen: &mut Screen<'_>) -> io::Result<()> {
        if self.sites.is_empty() {
            return Ok(());
        }
        screen.line("Sites and services:")?;
        let (shown, further) = self.sites.split_at(self.sites.len().min(listed_max(screen)));
        for site in shown {
            screen.line(&format!("  {}: {}", site.name, site.message))?;
        }
        if !further.is_empty() {
            screen.line(&format!("  and {} more (-o wide)", further.len()))?;
        }
        screen.line("")
    }

    /// Prints each message once, with the directives that it is about, in the order of harm.
    pub(super) fn print_notes(&self, screen: &mut Screen<'_>) -> io::Result<()> {
        let base_name = |note: &'r Note| note.at.file.rsplit('/').next().unwrap_or_default();
        let files: HashSet<_> = self.notes.iter().map(|note| &note.at.file).collect();
        let is_unambiguous = self.notes.iter().map(base_name).collect::<HashSet<_>>().len() == files.len();
        let least = if screen.is_wide() { Severity::NotNeeded } else { Severity::Different };
        for (severity, title, colour) in SECTIONS.into_iter().filter(|(severity, ..)| *severity >= least) {
            let groups = by_message(self.notes.iter().filter(|note| note.severity == severity));
            if groups.is_empty() {
                continue;
            }
            let title = screen.paint(title, colour);
            writeln!(screen.out, "{title}")?;
            let (groups, further) = groups.split_at(groups.len().min(listed_max(screen)));
            for notes in groups {
                let shown = if (screen.shortens() && notes.len() > EXAMPLES_MAX + 1)
                    || notes.len() > listed_max(screen)
                {
                    EXAMPLES_MAX
                } else {
                    notes.len()
                };
                for note in &notes[..shown] {
                    let file = if is_unambiguous { base_name(note) } else { &note.at.file };
                    screen.line(&format!("  {file}:{}: {}", note.at.line, note.directive))?;
                }
                if shown < notes.len() {
                    screen.line(&format!("  and {} more (-o wide)", notes.len() - shown))?;
                }
                screen.print_advice("      ", 6, &notes[0].message, "")?;
            }
            if !further.is_empty() {
                screen.line(&format!("  and {} more messages (-o wide)", further.len()))?;
            }
            screen.line("")?;
        }
        Ok(())
    }
}

/// Only an import without losses leads straight to the change-over.
fn last_step(outcome: &ImportResult) -> &'static str {
    match outcome.severity() {
        Severity::Open | Severity::Broken => {
            "Do not change over yet. Rewrite what is listed under Open, Broken or Lost in a copy of the old files, and import that."
        }
        Severity::Lost => {
            "Do not change over yet. Rewrite or remove what is listed under Lost in a copy of the old files, and import that."
        }
        _ => "Follow docs/migrate/change-over.md, which starts the new pair beside the old one.",
    }
}

fn listed_max(screen: &Screen<'_>) -> usize {
    if screen.is_wide() { usize::MAX } else { LISTED_MAX }
}

fn listed<T: Borrow<str>>(files: &[T], screen: &Screen<'_>) -> String {
    if files.len() <= listed_max(screen) {
        return files.join(", ");
    }
    format!("{} and {} more (-o wide)", files[..EXAMPLES_MAX].join(", "), files.len() - EXAMPLES_MAX)
}

fn by_message<'n>(notes: impl Iterator<Item = &'n Note>) -> Vec<Vec<&'n Note>> {
    let (mut groups, mut indexes) = (Vec::<Vec<_>>::new(), HashMap::new());
    for note in notes {
        let index = *indexes.entry(&note.message).or_insert(groups.len());
        groups.resize_with(indexes.len(), Vec::new);
        groups[index].push(note);
    }
    groups
}

fn count(notes: &[Note]) -> Counts {
    let mut counts = Counts::default();
    for same in notes.chunk_by(|one, other| (&one.at, &one.directive) == (&other.at, &other.directive)) {
        *match same.iter().map(|note| note.verdict).max() {
            Some(Disposition::Lost) => &mut counts.lost,
            Some(Disposition::Different) => &mut counts.different,
            Some(Disposition::NotNeeded) => &mut counts.not_needed,
            Some(Disposition::Translated) | None => &mut counts.translated,
        } += 1;
    }
    counts
}

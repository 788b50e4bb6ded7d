//! Selects the entries of a listing. The rules decide on each as if the client had followed its link.

use std::path::{Path, PathBuf};

use cygnet_base::time::Time;

use super::{Action, FileRequest, History, Matched, Request, Rules, Scratch, Target, Url};
use crate::http::files::listing::Entry;
use crate::http::files::{Directory, Role, Usage};

/// The directory of a listing.
#[derive(Clone, Copy)]
pub struct Listed<'a> {
    pub root: &'a Path,
    /// Relative to the root.
    pub path: &'a Path,
    pub settings: &'a Directory,
}

/// The logins of a listing's client, and the buffers for the decisions on its entries.
pub struct Viewer {
    history: History,
    target: Vec<u8>,
    scratch: Scratch,
}

impl<T: Target> Rules<T> {
    /// `matched` and `history` are those of a request that has passed all its restrictions.
    pub fn viewer(&self, matched: Matched, history: &History) -> Viewer {
        let own = self.handling(matched.rule);
        let target = own.target.as_ref().and_then(Target::rules).map(|rules| &rules.default);
        let others = self.restrictions.iter().flat_map(|it| it.with_passwords(matched.restrictions));
        let handlings = others.map(|position| self.handling(Some(position))).chain(target).chain([own]);
        let of_policies = self.policies.iter().flat_map(|policies| policies.passwords(matched.policies));
        let passwords = handlings.filter_map(|handling| handling.passwords.as_ref()).chain(of_policies);
        let history = History {
            passed_passwords: Some(passwords.cloned().collect()),
            auth: history.auth.clone(),
            ..History::uncounted()
        };
        Viewer { history, target: Vec::new(), scratch: Scratch::default() }
    }

    /// Whether the link of an entry leads to that entry, without another login. `request` is the one for the listing.
    pub fn shows(
        &self,
        own: &T,
        (request, viewer): (&Request<'_>, &mut Viewer),
        (listed, entry): (Listed<'_>, &Entry),
        now: Time,
    ) -> bool {
        let Some(url) = request.url() else { return false };
        let Viewer { history, target, scratch } = viewer;
        url.path.clone_into(target);
        entry.write_link(target);
        let url = Url { path: target, query: b"", ..url };
        let mut decide = |files: Vec<PathBuf>| {
            history.files = files;
            let request = Request { method: b"GET", target, history, ..*request };
            match self.decide(own, (&request, url), scratch, now).1 {
                Action::Serve(file, _) => Some(file),
                _ => None,
            }
        };
        let Some(file) = decide(Vec::new()) else { return false };
        let Some(path) = path_of(entry, listed, &file) else { return false };
        let Some(permitted) = &file.permitted else { return true };
        if entry.other_names.is_empty() && permitted.iter().any(|name| name == path) {
            return true;
        }
        let root = if *file.root == *listed.root { Path::new("") } else { listed.root };
        let names = entry.other_names.iter().map(|name| root.join(name));
        decide(names.chain([path.to_owned()]).collect()).is_some()
    }
}

/// The path of an entry below the root of `file`, if that request gets it. Another rule may have taken the request.
fn path_of<'f>(entry: &Entry, listed: Listed<'_>, file: &'f FileRequest) -> Option<&'f Path> {
    let path = file.wanted.path.as_deref()?;
    let role = if entry.length.is_some() { Role::File } else { Role::Listing };
    let mut candidates = file.wanted.candidates.iter();
    let candidate = candidates.find(|it| it.role == role && it.usage == Usage::Send && it.path == path)?;
    let settings = &file.wanted.directory;
    let follows_link = |target: &PathBuf| {
        *file.root == *listed.root
            && settings.link_targets == listed.settings.link_targets
            && settings.may_link(candidate, target)
    };
    let names = listed.root.iter().chain(listed.path).chain([entry.name.as_os_str()]);
    (file.root.iter().chain(path).eq(names) && entry.resolved.as_ref().is_none_or(follows_link))
        .then_some(path)
}

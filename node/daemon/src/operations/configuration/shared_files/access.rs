//! Finds the users and clients whom an earlier content of a shared file would let in again.
//!
//! No message quotes a line of a password file, because that has a hash.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, HttpFile, ListOf, Listed, Policy, Rule, Selector, SharedFile};
use cygnet_config::shared_files::digests;
use cygnet_config::{entries_of, shortened, text_of};
use cygnet_traffic::access::passwords::user_and_hash;
use cygnet_traffic::plan::replaced_revocations;

use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::types::attachments::Attachments;

/// The harm of a change whose contents come from the history, as in a rollback, and that of the end of its trial. Blocks.
pub(crate) fn findings(
    node: &NodeContext,
    running: &ClusterConfig,
    new: &ClusterConfig,
    sent: &Attachments,
    is_trial: bool,
) -> Vec<Finding> {
    let replicated = Arc::clone(&node.replicated.borrow());
    let history = &replicated.configuration;
    let back_to = history.unconfirmed().map(|trial| &trial.back_to);
    let content = |digest: &str| {
        if let Some(content) = sent.0.get(digest) {
            return Some(content.clone());
        }
        let mut stored = history.history().chain(back_to).flat_map(|version| version.files.iter());
        let file = stored.find(|file| file.digest == digest)?;
        node.log.open_files(std::slice::from_ref(file)).remove(digest)
    };

    let mut findings = Vec::new();
    let is_restored = |file: SharedFile<'_>| file.digest.is_some_and(|digest| !sent.0.contains_key(digest));
    for (name, what) in admitted(running, new, is_restored, content) {
        let what = format!("the earlier content of {name} {what}");
        let remedy = "to keep them out, undo the other changes in your files, and apply those";
        findings.push(Finding::general(Cause::RestoredAccess, what, remedy).about(name));
    }
    // Nobody can be asked when a trial ends, so the question comes at its start.
    if let Some(back_to) = back_to.or(history.current()).filter(|_| is_trial) {
        let back_to = parsed::peek(&back_to.text).unwrap_or_default();
        let lists = replaced_revocations(&back_to, new).into_keys();
        let lists =
            lists.map(|list| (list.name, "accepts the certificates that were revoked since".to_owned()));
        for (name, what) in admitted(new, &back_to, |_| true, content).into_iter().chain(lists) {
            let what =
                format!("unless this trial is confirmed, the earlier content of {name} returns, and {what}");
            let remedy = "first apply the edit of that file without --confirm-within";
            findings.push(Finding::general(Cause::TrialRestoresAccess, what, remedy).about(name));
        }
    }
    findings
}

/// What the entries of a file do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    LogIn,
    Admit,
    Restrict,
}

/// One use of a shared file that decides about access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Use<'c> {
    service: &'c str,
    effect: Effect,
    file: SharedFile<'c>,
}

/// The `selected` files of `to` that admit someone whom `from` keeps out, each with its effect in words.
pub(super) fn admitted<'c>(
    from: &ClusterConfig,
    to: &'c ClusterConfig,
    selected: impl Fn(SharedFile<'_>) -> bool,
    content: impl Fn(&str) -> Option<Vec<u8>>,
) -> Vec<(&'c str, String)> {
    let former_digests = digests(from);
    let remaining = digests(to);
    let mut dropped = uses(from);
    dropped.retain(|former| !remaining.contains_key(former.file.name));
    let mut pairs = BTreeSet::new();
    for Use { service, effect, file } in uses(to).into_iter().filter(|it| selected(it.file)) {
        // A renamed file follows the one that its service no longer has.
        let renamed = || dropped.iter().find(|it| it.service == service && it.effect == effect)?.file.digest;
        let former = former_digests.get(file.name).copied().or_else(renamed);
        if let Some((former, digest)) = former.zip(file.digest).filter(|(former, digest)| former != digest) {
            pairs.insert((file.name, effect, former, digest));
        }
    }
    let describe = |(name, effect, former, digest)| {
        let former = text_of(&content(former)?).ok()?;
        let restored = text_of(&content(digest)?).ok()?;
        let (what, entries) = match effect {
            Effect::LogIn => {
                ("lets in removed users or former passwords", only_in(&restored, &former, effect))
            }
            Effect::Admit => ("admits removed entries", only_in(&restored, &former, effect)),
            Effect::Restrict => ("no longer restricts", only_in(&former, &restored, effect)),
        };
        (!entries.is_empty()).then(|| (name, format!("{what}: {}", FirstNames(&entries))))
    };
    pairs.into_iter().filter_map(describe).collect()
}

/// The entries of `text` that `other` lacks, as a message may show them.
fn only_in(text: &str, other: &str, effect: Effect) -> Vec<String> {
    let known: BTreeSet<&str> = entries_of(other).map(|(_, line)| line).collect();
    let lines = entries_of(text).map(|(_, line)| line).filter(|line| !known.contains(line));
    lines
        .map(|line| if effect == Effect::LogIn { shortened(&user_and_hash(line).0) } else { shortened(line) })
        .collect()
}

fn uses(cluster: &ClusterConfig) -> Vec<Use<'_>> {
    let mut all = Vec::new();
    for service in &cluster.services {
        let passwords = service.loaded_files().filter(|(_, kind, _)| *kind == HttpFile::Passwords);
        let mut files: Vec<(Effect, &Path)> = passwords.map(|(.., path)| (Effect::LogIn, path)).collect();
        let allowed =
            service.policies.iter().flat_map(|policy| &policy.allow_clients).filter_map(Listed::file);
        let trusted = service.http.iter().flat_map(|http| &http.trusted_proxies).filter_map(Listed::file);
        files.extend(allowed.chain(trusted).map(|path| (Effect::Admit, path)));
        let selectors =
            service.rules.iter().map(Rule::selector).chain(service.policies.iter().map(Policy::selector));
        files.extend(selectors.flat_map(lists_of));
        let shared = files.into_iter().filter_map(|(effect, path)| Some((effect, SharedFile::of(path)?)));
        all.extend(shared.map(|(effect, file)| Use { service: &service.name, effect, file }));
    }
    all
}

/// Where nothing is restricted, only a list of clients decides about access. Other lists there route requests.
fn lists_of(selector: Selector<'_>) -> Vec<(Effect, &Path)> {
    let (of_selected, of_excepted) = if selector.restricts {
        (Effect::Restrict, Effect::Admit)
    } else {
        (Effect::Admit, Effect::Restrict)
    };
    let selecting: Vec<_> = Selector { unless: &[], unless_clients: &[], ..selector }.files().collect();
    let lists =
        selector.files().filter(|(kind, _)| selector.restricts || *kind == HttpFile::List(ListOf::Networks));
    lists.map(|list| (if selecting.contains(&list) { of_selected } else { of_excepted }, list.1)).collect()
}

//! Keeps the directories of `files` from publishing the node's state and secrets.
//!
//! Only the roots that a change adds are resolved, and with a timeout, so that a mount that hangs blocks no other change.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use cygnet_config::model::{ClusterConfig, NodeConfig, Service};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_traffic::http::files::is_public;
use cygnet_traffic::plan::roots::{CHECK_TIMEOUT, added, real_path, with_timeout};

use super::{PUBLIC_DIRECTORY, is_below};

/// The directories whose files operators on other machines may serve.
const OPEN_DIRECTORIES: [&str; 3] = ["/srv", "/var/www", PUBLIC_DIRECTORY];

fn all(cluster: &ClusterConfig) -> Vec<(String, &Path)> {
    added(cluster, &ClusterConfig::default())
}

/// The roots whose paths, as written, contain one of the spellings of `state_dir` or lie below it.
pub(super) fn named_like_state(cluster: &ClusterConfig, state: [&Path; 2]) -> Vec<Problem> {
    let mut roots = all(cluster);
    roots.retain(|(_, root)| state.iter().any(|state| root.starts_with(state) || state.starts_with(root)));
    roots.into_iter().map(|(key, root)| publishes_state(key, root)).collect()
}

/// The new roots that contain `state_dir` or lie below it, also through links and mounts. Fails after a timeout.
pub(crate) fn leading_to_state(
    node: &NodeConfig,
    running: &ClusterConfig,
    new: &ClusterConfig,
) -> Result<Vec<Problem>, Problem> {
    let state = real_path(&node.state_dir);
    inspect(added(new, running), move |mut roots| {
        roots.retain(|(_, root)| is_below(root, &state) || is_below(&state, &real_path(root)));
        roots.into_iter().map(|(key, root)| publishes_state(key, &root)).collect()
    })
}

fn publishes_state(key: String, root: &Path) -> Problem {
    let what = format!("{} would publish files of the node's state_dir, which has its keys", root.display());
    Problem::new(
        CLUSTER_FILE,
        key,
        what,
        "move the site's files to a directory of their own, such as /srv/www",
    )
}

/// The roots with each dot file that they send. `None` stands for all of them.
fn dot_files(cluster: &ClusterConfig) -> HashSet<(&Path, Option<&String>)> {
    let mut found: HashSet<_> =
        cluster.services.iter().flat_map(Service::downloads).map(|it| (it, None)).collect();
    for rule in cluster.services.iter().flat_map(|service| &service.rules) {
        for (_, root) in rule.directories() {
            found.extend(rule.dot_files.iter().map(|name| (root, Some(name))));
        }
    }
    found
}

/// Describes the first root that an operator on another machine may not set. One that sends more dot files counts as new.
pub(super) fn unconfined(running: &ClusterConfig, new: &ClusterConfig) -> Option<String> {
    let secrets: Vec<PathBuf> =
        [running, new].into_iter().flat_map(ClusterConfig::private_files).map(Path::to_owned).collect();
    let known = dot_files(running);
    let with_dot_files: HashSet<PathBuf> =
        dot_files(new).difference(&known).map(|(root, _)| root.into()).collect();
    let old: HashSet<&Path> = all(running).into_iter().map(|(_, root)| root).collect();
    let mut roots = all(new);
    roots.retain(|(_, root)| !old.contains(root) || with_dot_files.contains(*root));
    let found = inspect(roots, move |roots| {
        let open = OPEN_DIRECTORIES.map(|directory| real_path(Path::new(directory)));
        let secrets: Vec<PathBuf> = secrets.iter().map(|path| real_path(path)).collect();
        let exposed = by_serving_root(secrets.iter().map(PathBuf::as_path));
        roots.into_iter().find_map(|(_, root)| {
            let real = real_path(&root);
            let why = if !open.iter().any(|directory| real.starts_with(directory)) {
                format!("is not below {}", OPEN_DIRECTORIES.join(" or "))
            } else if exposed.contains_key(real.as_path())
                || (with_dot_files.contains(&root) && secrets.iter().any(|file| file.starts_with(&real)))
            {
                "has a key or password file".to_owned()
            } else {
                return None;
            };
            Some(format!("the directory {}, which {why},", root.display()))
        })
    });
    found.unwrap_or_else(|_| Some("a directory that does not respond".to_owned()))
}

/// Runs `work` on the roots with their keys, if there are any. Fails after a timeout.
fn inspect<T: Default + Send + 'static>(
    roots: Vec<(String, &Path)>,
    work: impl FnOnce(Vec<(String, PathBuf)>) -> T + Send + 'static,
) -> Result<T, Problem> {
    let Some((first, _)) = roots.first().cloned() else { return Ok(T::default()) };
    let roots = roots.into_iter().map(|(key, root)| (key, root.to_owned())).collect();
    with_timeout(CHECK_TIMEOUT, move || work(roots)).ok_or_else(|| {
        Problem::new(
            CLUSTER_FILE,
            first,
            "this or another new directory does not respond",
            "check its disk or mount",
        )
    })
}

/// The files by each directory that would serve them as a root without `dot_files`.
fn by_serving_root<'p>(files: impl Iterator<Item = &'p Path>) -> HashMap<&'p Path, &'p Path> {
    let mut found = HashMap::new();
    for file in files {
        for path in file.ancestors() {
            found.insert(path, file);
            if path.file_name().is_some_and(|name| !is_public(name.as_encoded_bytes(), &[])) {
                break;
            }
        }
    }
    found
}

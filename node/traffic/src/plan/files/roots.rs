//! Watches the directories of `files`, `link_targets` and `downloads`: whether they can be served, and which `index.html` they have.
//!
//! Workers resolve a root for each request, so nothing is loaded here. A root may be on a mount that hangs, so only a thread
//! that can be left behind touches it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, Conditions, Rule, Service};
use cygnet_config::{CLUSTER_FILE, Problem};
use openssl::sha::sha256;
use parking_lot::Mutex;

use crate::tls::Stamp;

/// How long a new plan or a refresh waits for the roots. A later result counts from when it arrives.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the check of a change waits for its new roots. The other nodes wait 3 s for all checks.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// A root that takes longer than this counts as missing.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of threads that hang in roots. With that many, the other roots keep their last results.
const THREADS_MAX: usize = 32;
/// The length of the start of `index.html` that nodes compare.
const INDEX_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of entries that the search for a readable file visits.
const ENTRIES_MAX: usize = 2000;
/// Maximum number of symbolic links that are followed in a path, as in Linux.
const LINKS_MAX: u32 = 40;
/// The directories that `ProtectHome` and `PrivateTmp` of the systemd unit hide.
const HIDDEN_BY_UNIT: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Runs `work` on a thread, which is left behind if it does not finish in time.
pub fn with_timeout<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = mpsc::sync_channel(1);
    thread::Builder::new().name("roots".into()).spawn(move || drop(sender.send(work()))).ok()?;
    result.recv_timeout(timeout).ok()
}

/// Resolves links and `..`. Unlike `canonicalize` it accepts a file that does not exist yet, and a link to one.
#[must_use]
pub fn real_path(path: &Path) -> PathBuf {
    fn walk(real: &mut PathBuf, path: &Path, links: &mut u32) {
        for part in path.components() {
            if part == Component::ParentDir {
                real.pop();
                continue;
            }
            real.push(part);
            if *links < LINKS_MAX
                && let Ok(target) = fs::read_link(&real)
            {
                *links += 1;
                real.pop();
                walk(real, &target, links);
            }
        }
    }
    let mut real = PathBuf::new();
    walk(&mut real, path, &mut 0);
    real
}

/// The roots of a configuration, by the services that have them.
#[derive(Clone, Debug, Default)]
pub struct Roots(Arc<BTreeMap<Arc<str>, Vec<Use>>>);

#[derive(Debug)]
struct Use {
    root: Arc<Root>,
    /// Whether the root has the site's own pages. Any other one, such as a directory of uploads, may rightly be empty.
    is_main: bool,
}

impl Roots {
    /// The roots of the next configuration. Only the new ones are examined.
    pub(in crate::plan) fn updated(&self, config: &ClusterConfig) -> Self {
        let mut known = self.by_path();
        let mut new = Vec::new();
        let mut all: BTreeMap<Arc<str>, Vec<_>> = BTreeMap::new();
        for service in &config.services {
            let of_rules = service.rules.iter().flat_map(|rule| {
                rule.directories().map(move |(key, path)| (path, key == "files" && is_main(rule)))
            });
            for (path, is_main) in of_rules.chain(service.downloads().map(|path| (path, false))) {
                let root = known.entry(path).or_insert_with(|| {
                    let root = Root::new(path);
                    new.push(Arc::clone(&root));
                    root
                });
                all.entry(service.name.as_str().into())
                    .or_default()
                    .push(Use { root: Arc::clone(root), is_main });
            }
        }
        examine(new, REFRESH_TIMEOUT);
        Self(Arc::new(all))
    }

    fn by_path(&self) -> HashMap<&Path, Arc<Root>> {
        self.0.values().flatten().map(|Use { root, .. }| (&*root.path, Arc::clone(root))).collect()
    }

    /// Examines the roots again.
    pub(in crate::plan) fn refresh(&self) {
        let all: Vec<_> = self.by_path().into_values().collect();
        if all.iter().filter(|root| root.state.lock().began.is_some()).count() < THREADS_MAX {
            examine(all, REFRESH_TIMEOUT);
        }
    }

    /// Why a service cannot serve the files of one of its roots.
    pub(in crate::plan) fn problem(&self, service: &str) -> Option<String> {
        self.0.get(service)?.iter().find_map(|Use { root, is_main }| match root.problem() {
            None if *is_main => root.state.lock().defect.clone(),
            problem => problem,
        })
    }

    /// Whether the first examination of some root is still in progress.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.0.values().flatten().any(|Use { root, .. }| {
            let state = root.state.lock();
            state.result.is_none() && state.began.is_some_and(|began| began.elapsed() < HANG_TIMEOUT)
        })
    }

    /// For each service whose roots are all usable, a digest of their `index.html`. Other nodes compare it.
    pub fn index_digests(&self) -> impl Iterator<Item = (&str, u32)> {
        let add = |sum: u32, Use { root, .. }: &Use| match &root.state.lock().result {
            Some(Ok(index)) => Some(sum.wrapping_mul(31).wrapping_add(index.digest)),
            _ => None,
        };
        self.0.iter().filter_map(move |(service, roots)| Some((&**service, roots.iter().try_fold(0, add)?)))
    }
}

fn is_main(rule: &Rule) -> bool {
    rule.when == Conditions::default() && !rule.forwards()
}

/// The roots that `new` has and `running` does not, each once, with its key.
#[must_use]
pub fn added<'c>(new: &'c ClusterConfig, running: &ClusterConfig) -> Vec<(String, &'c Path)> {
    let rules = running.services.iter().flat_map(|service| &service.rules);
    let mut seen: HashSet<&Path> = rules.flat_map(Rule::directories).map(|(_, path)| path).collect();
    seen.extend(running.services.iter().flat_map(Service::downloads));
    let mut added = Vec::new();
    for service in &new.services {
        for (at, rule) in service.rules.iter().enumerate() {
            for (key, path) in rule.directories().filter(|(_, path)| seen.insert(*path)) {
                added.push((format!("{}[{}].rule[#{}].{key}", service.table(), service.name, at + 1), path));
            }
        }
        for path in service.downloads().filter(|path| seen.insert(*path)) {
            added.push((format!("{}[{}].http.downloads", service.table(), service.name), path));
        }
    }
    added
}

/// Checks the [`added`] roots. Those that are not reached in time pass.
pub(in crate::plan) fn check(new: &ClusterConfig, running: &ClusterConfig) -> Vec<Problem> {
    let (keys, roots): (Vec<_>, Vec<_>) =
        added(new, running).into_iter().map(|(key, path)| (key, Root::new(path))).unzip();
    examine(roots.clone(), CHECK_TIMEOUT);
    let problem = |(key, root): (String, &Arc<Root>)| {
        Some(Problem::new(CLUSTER_FILE, key, root.problem_after(CHECK_TIMEOUT / 2)?, ""))
    };
    keys.into_iter().zip(&roots).filter_map(problem).collect()
}

fn examine(roots: Vec<Arc<Root>>, timeout: Duration) {
    if !roots.is_empty() {
        with_timeout(timeout, move || roots.iter().for_each(|root| root.examine()));
    }
}

#[derive(Debug)]
struct Root {
    path: Box<Path>,
    /// Never held during a system call.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The start of the examination in progress.
    began: Option<Instant>,
    result: Option<Result<Index, String>>,
    /// Why the directory, which opens, cannot be the main root of a site.
    defect: Option<String>,
}

/// The version of `index.html`. A missing file counts as an empty one.
#[derive(Clone, Debug)]
struct Index {
    stamp: Stamp,
    digest: u32,
}

impl Root {
    fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self { path: path.into(), state: Mutex::default() })
    }

    /// Blocks on the directory, unless another thread already does.
    fn examine(&self) {
        let mut state = self.state.lock();
        if state.began.is_some() {
            return;
        }
        state.began = Some(Instant::now());
        let known = state.result.clone().and_then(Result::ok);
        drop(state);
        let result = enter(&self.path).map(|()| read_index(&self.path.join("index.html"), known));
        let defect = defect(&self.path);
        let mut state = self.state.lock();
        state.defect = defect;
        state.began = None;
        state.result = Some(result);
    }

    fn problem(&self) -> Option<String> {
        self.problem_after(HANG_TIMEOUT)
    }

    fn problem_after(&self, timeout: Duration) -> Option<String> {
        let state = self.state.lock();
        if state.began.is_some_and(|began| began.elapsed() >= timeout) {
            return Some(format!(
                "the directory {} does not respond; check its disk or mount",
                self.path.display()
            ));
        }
        state.result.as_ref()?.as_ref().err().cloned()
    }
}

fn enter(root: &Path) -> Result<(), String> {
    // The dot needs a directory, and the permission to search it.
    let Err(error) = fs::metadata(root.join(".")) else { return Ok(()) };
    let remedy = match HIDDEN_BY_UNIT.iter().find(|hidden| root.starts_with(hidden)) {
        Some(hidden) => {
            format!("each node needs it, and the systemd unit hides {hidden}: use /srv or /var/www")
        }
        None => "each node needs it, readable by Cygnet".to_owned(),
    };
    Err(format!("cannot open the directory {}: {error}; {remedy}", root.display()))
}

fn defect(root: &Path) -> Option<String> {
    let index = root.join("index.html");
    if index.is_file() {
        let error = File::open(&index).err().filter(|error| error.kind() == ErrorKind::PermissionDenied)?;
        return Some(format!("cannot read {}: {error}; correct the owner or the mode", index.display()));
    }
    if may_have_readable_file(root) {
        return None;
    }
    Some(format!("the directory {} has no readable file; check its mount and the modes", root.display()))
}

/// False if it is certain that no file below a directory can be served. Blocks on the disk.
fn may_have_readable_file(root: &Path) -> bool {
    let mut pending = vec![root.to_owned()];
    for _ in 0..ENTRIES_MAX {
        let Some(path) = pending.pop() else { return false };
        let opened = match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => File::open(&path).map(drop),
            Ok(metadata) if metadata.is_dir() => match fs::read_dir(&path) {
                Ok(entries) => {
                    pending.extend(entries.flatten().take(ENTRIES_MAX - pending.len()).map(|it| it.path()));
                    continue;
                }
                // Files can be opened in a directory that cannot be listed.
                Err(_) => fs::metadata(path.join(".")).map(drop),
            },
            Ok(_) => continue,
            Err(error) => Err(error),
        };
        // Any other error, such as a lack of descriptors, says nothing about the file.
        if !opened
            .is_err_and(|error| matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound))
        {
            return true;
        }
    }
    true
}

fn read_index(path: &Path, known: Option<Index>) -> Index {
    let stamp = Stamp::of([path]);
    if let Some(known) = known.filter(|known| known.stamp == stamp) {
        return known;
    }
    let mut bytes = Vec::new();
    // Opening a named pipe would block.
    if path.is_file()
        && File::open(path).and_then(|file| file.take(INDEX_BYTES_MAX).read_to_end(&mut bytes)).is_err()
    {
        bytes.clear();
    }
    let [a, b, c, d, ..] = sha256(&bytes);
    Index { stamp, digest: u32::from_be_bytes([a, b, c, d]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One site for each root, named by its position.
    fn config(roots: &[&Path]) -> ClusterConfig {
        let site = |(at, root)| {
            format!(
                "[[site]]\nnames = ['s{at}']\ntls = false\nrule = [{{ path = '/files', files = {root:?} }}]\n"
            )
        };
        cygnet_config::parse_cluster(&roots.iter().enumerate().map(site).collect::<String>(), "c").unwrap()
    }

    fn refresh_until(roots: &Roots, is_done: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_done() {
            assert!(began.elapsed() < Duration::from_secs(30), "{roots:?}");
            roots.refresh();
        }
    }

    #[test]
    fn only_a_new_root_must_be_a_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = config(&[Path::new("/home/no one/www"), file.path(), file.path().parent().unwrap()]);
        let problems = check(&config, &ClusterConfig::default());
        assert!(problems.len() == 2 && problems[0].what.contains("hides /home"), "{problems:?}");
        assert_eq!(check(&config, &config), []);
    }

    #[test]
    fn a_hung_root_is_a_problem_and_the_others_are_still_followed() {
        let folder = tempfile::tempdir().unwrap();
        let later = folder.path().join("later");
        let roots = Roots::default().updated(&config(&[folder.path(), &later]));
        refresh_until(&roots, || roots.problem("s1").is_some());
        let is_equal = || roots.index_digests().map(|(_, digest)| digest).collect::<HashSet<_>>().len() == 1;
        fs::create_dir(&later).unwrap();
        refresh_until(&roots, || roots.problem("s1").is_none() && is_equal());

        roots.0["s0"][0].root.state.lock().began = Instant::now().checked_sub(HANG_TIMEOUT);
        assert!(roots.problem("s0").unwrap().contains("does not respond"));
        fs::write(later.join("index.html"), "new").unwrap();
        refresh_until(&roots, || !is_equal());
    }

    #[test]
    fn only_the_main_root_of_a_site_needs_a_file_and_an_empty_one_can_be_applied() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("assets")).unwrap();
        let mut config = config(&[folder.path(), folder.path()]);
        config.services[0].rules[0].when = Conditions::default();
        assert_eq!(check(&config, &ClusterConfig::default()), []);
        let roots = Roots::default().updated(&config);
        refresh_until(&roots, || roots.problem("s0").is_some_and(|it| it.contains("no readable file")));
        assert_eq!(roots.problem("s1"), None);
        fs::write(folder.path().join("assets/app.js"), "").unwrap();
        refresh_until(&roots, || roots.problem("s0").is_none());
    }

    #[test]
    fn a_link_target_is_checked_and_watched_like_a_root() {
        let folder = tempfile::tempdir().unwrap();
        let uploads = folder.path().join("uploads");
        let mut config = config(&[folder.path()]);
        config.services[0].rules[0].link_targets = vec![uploads.clone()];
        assert_eq!(added(&config, &ClusterConfig::default())[1].0, "site[s0].rule[#1].link_targets");
        let roots = Roots::default().updated(&config);
        refresh_until(&roots, || roots.problem("s0").is_some_and(|it| it.contains("uploads")));
        fs::create_dir(uploads).unwrap();
        refresh_until(&roots, || roots.problem("s0").is_none());
    }

    #[test]
    fn blocked_work_is_left_behind() {
        let (_sender, never) = mpsc::sync_channel::<()>(0);
        assert_eq!(with_timeout(Duration::from_millis(10), move || never.recv()), None);
    }
}

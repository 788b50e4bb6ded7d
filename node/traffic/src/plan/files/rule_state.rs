//! The state of rules that outlives a plan: the content of their files, and their counts of requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use cygnet_config::model::{ClientRate, ClusterConfig, HttpFile, Rule, Service, SharedFile};
use cygnet_config::{CLUSTER_FILE, Problem, entries_of, text_of};
use parking_lot::Mutex;

use super::lists::Lists;
use super::roots;
use super::tls::{Fault, Refreshed};
use crate::access::Permits;
use crate::clients::Rates;
use crate::file_digests::{FileDigests, digest_of_set};
use crate::http::rules::{Content, Resources, ServerGroup, SharedContent};
use crate::plan::state::request_limits::{LimitKey, RequestLimits, TotalRate};
use crate::tls::Stamp;

/// Maximum size of a page, MiB. A client that does not read holds a copy.
const PAGE_MIB_MAX: u64 = 1;
/// Maximum size of a list or a password file, MiB: about a million addresses.
const LIST_MIB_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(in crate::plan) struct RuleState {
    files: HashMap<(HttpFile, PathBuf), Arc<WatchedFile>>,
    /// The files that each service reads, sorted by the names of the services.
    readers: Vec<(Arc<str>, Arc<WatchedFile>)>,
    pub(in crate::plan) limits: RequestLimits,
    /// The number of services in the configuration.
    services: usize,
    /// The former contents of files from the old process of an upgrade, by path, until a plan has taken them.
    pub(in crate::plan) inherited: BTreeMap<String, Vec<u8>>,
}

impl RuleState {
    /// Loads the files of a configuration that are new or have changed, and forgets all others.
    pub(in crate::plan) fn load(&mut self, config: &ClusterConfig, faults: &mut Vec<Fault>) {
        let mut former = std::mem::take(&mut self.files);
        self.readers.clear();
        for service in &config.services {
            let name: Arc<str> = Arc::from(service.name.as_str());
            for (_, kind, path) in service.loaded_files() {
                let file = self.files.entry((kind, path.to_owned())).or_insert_with_key(|key| {
                    former.remove(key).unwrap_or_else(|| {
                        let file = WatchedFile::new(kind, path);
                        if let Some(bytes) = self.inherited.get(&*path.to_string_lossy()) {
                            // The refresh reports a file that has no usable content.
                            let _ = file.install(bytes.clone());
                        }
                        Arc::new(file)
                    })
                });
                file.refresh();
                faults.extend(file.problem().map(|text| fault(&name, text)));
                self.readers.push((Arc::clone(&name), Arc::clone(file)));
            }
        }
        self.inherit_shared(&former);
        self.readers.sort_by(|one, other| one.0.cmp(&other.0));
        self.services = config.services.len();
        if self.services > 0 {
            self.inherited.clear();
        }
        self.limits.forget_unused();
    }

    /// Each version of a shared file has another path, so it does not replace the content of its predecessor.
    fn inherit_shared(&self, dropped: &HashMap<(HttpFile, PathBuf), Arc<WatchedFile>>) {
        let predecessors: HashMap<_, _> = dropped
            .values()
            .filter_map(|file| Some(((file.kind, SharedFile::versions_of(&file.path)?), file)))
            .collect();
        for file in self.files.values() {
            if let Some(versions) = SharedFile::versions_of(&file.path)
                && let Some(predecessor) = predecessors.get(&(file.kind, versions))
                && let Some(former) = predecessor.content.load().as_deref()
                && let Some(content) = file.content.load().as_deref()
            {
                content.inherit(former);
            }
        }
    }

    /// The files by the services that read them, to [`refresh`] them without holding a lock.
    pub(in crate::plan) fn readers(&self) -> Vec<(Arc<str>, Arc<WatchedFile>)> {
        self.readers.clone()
    }

    pub(in crate::plan) fn add_digests(&self, digests: &mut FileDigests) {
        for file in self.files.values() {
            if let Some(digest) = file.digest.load().as_deref() {
                digests.add(&file.path, *digest);
            }
        }
    }

    pub(in crate::plan) fn total_rate(&mut self, service: &Service) -> Option<TotalRate> {
        let rate = service.total_rate?;
        let owner = match &service.rate_counter {
            Some(counter) => format!("counter {counter}"),
            None => format!("total {}", service.name),
        };
        let key = LimitKey { service: &owner, conditions: None, rate, policy: None, delays: true };
        let counters = self.limits.counters(&key, self.services);
        Some(TotalRate { rate, max_delay: service.queue_timeout, counters })
    }

    pub(in crate::plan) fn resources<'a>(
        &'a mut self,
        service: &'a Service,
        lists: &'a Lists<'a>,
        servers: &'a ServersOf<'a>,
    ) -> impl Resources {
        ServiceResources { state: self, service, lists, servers }
    }
}

/// Reads the files that have changed. Blocks on them.
pub(in crate::plan) fn refresh(readers: &[(Arc<str>, Arc<WatchedFile>)], found: &mut Refreshed) {
    for (service, file) in readers {
        match (file.refresh(), file.problem()) {
            (is_new, None) => found.rule_files.extend(is_new.then(|| file.path.clone())),
            (is_new, Some(text)) => {
                found.faults.extend(is_new.then(|| fault(service, text.clone())));
                found.unusable.entry(service.to_string()).or_insert(text);
            }
        }
    }
}

/// The service continues in any case: with the former content, or with status 503 for the requests that need the file.
fn fault(service: &Arc<str>, text: String) -> Fault {
    Fault { service: Arc::clone(service), server: None, text, kept: true }
}

/// Implements [`Resources::servers`].
type ServersOf<'a> = dyn Fn(Option<&str>) -> Option<Box<dyn ServerGroup>> + 'a;

struct ServiceResources<'a> {
    state: &'a mut RuleState,
    service: &'a Service,
    lists: &'a Lists<'a>,
    servers: &'a ServersOf<'a>,
}

impl Resources for ServiceResources<'_> {
    fn file(&mut self, kind: HttpFile, path: &Path) -> SharedContent {
        let file = self.state.files.get(&(kind, path.to_owned()));
        file.map(|file| Arc::clone(&file.content)).unwrap_or_default()
    }

    fn acl(&self, name: &str) -> Arc<dyn Permits> {
        self.lists.get(name)
    }

    fn servers(&self, service: Option<&str>) -> Option<Box<dyn ServerGroup>> {
        (self.servers)(service)
    }

    fn rates(&mut self, rule: Option<&Rule>, rate: ClientRate) -> Arc<Rates> {
        let conditions = rule.map(|rule| (&rule.when, &rule.unless[..]));
        let key = LimitKey { service: &self.service.name, conditions, rate, policy: None, delays: false };
        self.state.limits.counters(&key, self.state.services)
    }

    fn policy_rates(&mut self, position: usize, rate: ClientRate) -> Arc<Rates> {
        let policy = &self.service.policies[position];
        let delays = policy.max_delay.is_some();
        if let Some(counter) = &policy.rate_counter {
            let owner = format!("counter {counter}");
            let key = LimitKey { service: &owner, conditions: None, rate, policy: None, delays };
            return self.state.limits.counters(&key, self.state.services);
        }
        let earlier = self.service.policies[..position].iter();
        let twins = earlier
            .filter(|it| it.rate() == Some(rate) && it.when == policy.when && it.unless == policy.unless);
        let key = LimitKey {
            service: &self.service.name,
            conditions: Some((&policy.when, &policy.unless)),
            rate,
            policy: Some(twins.count()),
            delays,
        };
        self.state.limits.counters(&key, self.state.services)
    }
}

/// A file that is read again when it changes. An unusable version leaves the former content in use.
#[derive(Debug)]
pub(in crate::plan) struct WatchedFile {
    kind: HttpFile,
    path: PathBuf,
    content: SharedContent,
    /// The bytes from which `content` was parsed, for the next process.
    bytes: ArcSwapOption<Vec<u8>>,
    /// The digest of `content`.
    digest: ArcSwapOption<[u8; 32]>,
    /// The version that was read last, and why it is unusable.
    last: Mutex<Option<(Stamp, Option<String>)>>,
}

impl WatchedFile {
    fn new(kind: HttpFile, path: &Path) -> Self {
        Self {
            kind,
            path: path.to_owned(),
            content: SharedContent::default(),
            bytes: ArcSwapOption::empty(),
            digest: ArcSwapOption::empty(),
            last: Mutex::default(),
        }
    }

    /// Reads the file if it has changed or was unusable, and returns whether the result is new.
    fn refresh(&self) -> bool {
        let mut last = self.last.lock();
        let stamp = Stamp::of([self.path.as_path()]);
        if matches!(&*last, Some((known, None)) if *known == stamp) {
            return false;
        }
        let problem = read(self.kind, &self.path).and_then(|bytes| self.install(bytes)).err();
        let now = Some((stamp, problem));
        std::mem::replace(&mut *last, now) != *last
    }

    /// The path and the content in use, if the file may no longer have it. Blocks on the file.
    pub(in crate::plan) fn former_content(&self) -> Option<(&Path, Arc<Vec<u8>>)> {
        let current = Some((Stamp::of([self.path.as_path()]), None));
        if *self.last.lock() == current {
            return None;
        }
        Some((&self.path, self.bytes.load_full()?))
    }

    fn install(&self, bytes: Vec<u8>) -> Result<(), String> {
        let digest = digest(self.kind, &bytes);
        let content = parse(self.kind, &self.path, bytes.clone())?;
        if let Some(former) = self.content.load().as_deref() {
            content.inherit(former);
        }
        self.content.store(Some(Arc::new(content)));
        self.bytes.store(Some(Arc::new(bytes)));
        self.digest.store(Some(Arc::new(digest)));
        Ok(())
    }

    /// The path of a list or password file that was never loaded. Takes no lock.
    pub(in crate::plan) fn missed(&self) -> Option<&Path> {
        (self.content.load().is_none() && self.kind != HttpFile::Page).then_some(&self.path)
    }

    pub(in crate::plan) fn problem(&self) -> Option<String> {
        let last = self.last.lock();
        let problem = last.as_ref()?.1.clone()?;
        Some(if self.missed().is_some() {
            format!("{problem}; until then, requests that need it get status 503")
        } else {
            problem
        })
    }
}

/// For a list or a password file, the encoding, lines with comments and the order of entries do not count.
fn digest(kind: HttpFile, bytes: &[u8]) -> [u8; 32] {
    if kind == HttpFile::Page {
        return digest_of_set(vec![bytes]);
    }
    let text = text_of(bytes).unwrap_or_default();
    digest_of_set(entries_of(&text).map(|(_, entry)| entry).collect())
}

fn load(kind: HttpFile, path: &Path) -> Result<Content, String> {
    parse(kind, path, read(kind, path)?)
}

pub(in crate::plan) fn read(kind: HttpFile, path: &Path) -> Result<Vec<u8>, String> {
    let mib_max = if kind == HttpFile::Page { PAGE_MIB_MAX } else { LIST_MIB_MAX };
    let unreadable =
        |error| format!("cannot read {}: {error}; each node needs it, readable by Cygnet", path.display());
    // Opening a named pipe would block.
    if !fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(format!("{} is not a regular file; name a file", path.display()));
    }
    let (mut bytes, max) = (Vec::new(), mib_max << 20);
    File::open(path).and_then(|file| file.take(max + 1).read_to_end(&mut bytes)).map_err(unreadable)?;
    if bytes.len() as u64 > max {
        return Err(format!(
            "{} has more than {mib_max} MiB, which is the limit; shorten it",
            path.display()
        ));
    }
    Ok(bytes)
}

fn parse(kind: HttpFile, path: &Path, bytes: Vec<u8>) -> Result<Content, String> {
    Content::parse(kind, path, bytes).map_err(|why| format!("{}: {why}", path.display()))
}

/// Checks the pages, lists, password files and directories that `new` names and `running` does not.
#[must_use]
pub fn check_rule_files(new: &ClusterConfig, running: &ClusterConfig) -> Vec<Problem> {
    let known = running.services.iter().flat_map(Service::http_files);
    let mut problems = problems(new, known.map(|(_, kind, path)| (kind, path)).collect());
    problems.extend(roots::check(new, running));
    problems
}

/// Loads the files of `new`, except those in `seen`.
fn problems<'c>(new: &'c ClusterConfig, mut seen: HashSet<(HttpFile, &'c Path)>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for service in &new.services {
        for (key, kind, path) in service.loaded_files() {
            if let Some(what) = seen.insert((kind, path)).then(|| load(kind, path).err()).flatten() {
                let key = format!("service[{}].{key}", service.name);
                problems.push(Problem::new(CLUSTER_FILE, key, what, "").with_unusable_file(Some(path)));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_that_of_the_entries_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("clients");
        let file = WatchedFile::new(HttpFile::List(cygnet_config::model::ListOf::Networks), &path);
        let digest_after = |text: &str| {
            fs::write(&path, text).unwrap();
            file.refresh();
            file.digest.load_full().unwrap()
        };
        let first = digest_after("10.0.0.1\n10.0.0.2\n");
        assert_eq!(digest_after("\u{feff}# on lb2\r\n10.0.0.2\r\n\r\n10.0.0.1"), first);
        assert_eq!(digest_after("no address\n"), first);
        assert_ne!(digest_after("10.0.0.1\n"), first);
    }
}

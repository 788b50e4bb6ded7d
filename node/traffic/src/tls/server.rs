//! The settings and certificates for TLS with the clients of a service, kept up to date with the files while
//! connections run.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::clock::unix_s;
use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::{Certificate, TlsListen};
use cygnet_netlink::tls::ssl::TicketKeys;
use openssl::ssl::Ssl;
use parking_lot::Mutex;

use super::acme::ACME_TLS;
use super::client_hello::Fields;
use super::credentials::{Credentials, valid_now};
use super::entry::{Entry, Sources};
use super::error::{ContextError, TlsError};
use super::expiry::Lifetime;
use super::flaws::{Cause, Flaw, Review, covers};
use super::inherited::InheritedCertificates;
use super::issued::{Assignment, CertificateIndex, IssuedCertificate};
use super::kept::{Kept, KeptCertificates};
use super::names::{Names, scan};
use super::peer::Verification;
use super::peer_chain::PeerChain;
use super::rules::Carrier;
use super::session::server_ssl;
use super::stamp::{Reported, Stamp};
use super::{authorities, ocsp};
use crate::file_digests::FileDigests;

/// Certificates, keys and settings of a service. Cheap to clone: all clones share one state.
#[derive(Clone)]
pub struct ServerContext(Arc<Inner>, Option<Arc<Sites>>);

/// The contexts of the sites that share a port, by their host names. `None` refuses the handshake, and the empty name
/// stands for clients that send none.
type Sites = HostMap<Option<ServerContext>>;

struct Inner {
    listen: TlsListen,
    /// The names under which clients reach the service.
    served: ArcSwap<Vec<String>>,
    tickets: Arc<TicketKeys>,
    kept: Arc<KeptCertificates>,
    /// The contexts that new handshakes use.
    loaded: ArcSwap<Loaded>,
    /// The problems that were reported, for files that are still bad. The lock is held while files are read.
    reported: Mutex<HashMap<PathBuf, Reported>>,
}

struct Loaded {
    default: Arc<Entry>,
    /// The certificate for the local names, if the default one is ordered for others.
    local: Option<Arc<Entry>>,
    /// The certificates of the directory.
    names: Names,
    /// The certificates from ACME, the default one first.
    assignments: Vec<Assignment>,
    /// The same by name; empty if there is only the default one.
    ordered: Names,
}

impl Loaded {
    /// The certificate for a client that sends the server name `name`.
    fn select(&self, listen: &TlsListen, name: Option<&str>) -> &Arc<Entry> {
        let local = || self.local.as_ref().filter(|_| is_for_local_name(listen, name));
        let named = name.and_then(|name| self.names.find(name)).or_else(local);
        named.or_else(|| self.ordered.find(name?)).unwrap_or(&self.default)
    }

    /// The default certificate first. One from ACME may come more than once.
    fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        let named = self.names.entries().chain(self.ordered.entries());
        std::iter::once(&self.default)
            .chain(&self.local)
            .chain(named)
            .filter(|entry| !entry.presented.is_stand_in)
    }

    fn issued(&self) -> impl Iterator<Item = Arc<IssuedCertificate>> {
        self.assignments.iter().flat_map(Assignment::certificates).cloned()
    }
}

/// The result of a reload.
#[derive(Debug, Default)]
pub struct Reload {
    /// How many certificates were read again, added or removed, and how many OCSP responses.
    pub changed: usize,
    /// The new errors. The former version of each affected file stays in use.
    pub problems: Vec<ContextError>,
    /// Why the files cannot be used as they are now: without the former version there would be no TLS.
    pub unusable: Option<String>,
}

impl ServerContext {
    /// Reads and checks all files that `listen` names; `kept` holds the certificates that the cluster stores.
    /// Session tickets are encrypted with `tickets`, which services may share. Also returns the problems of
    /// single names in the directory: their clients get the default certificate, unless the name has its own
    /// client authorities.
    ///
    /// # Errors
    /// The default certificate or the settings are unusable; the error names a remedy.
    pub fn new(
        listen: &TlsListen,
        tickets: &Arc<TicketKeys>,
        kept: &Arc<KeptCertificates>,
    ) -> Result<(Self, Vec<ContextError>), ContextError> {
        Self::replacing(&CertificateIndex::default(), listen, tickets, kept)
    }

    /// Like [`Self::new`], for a service whose settings have changed. A name that now waits for a certificate from ACME
    /// keeps one of the `formers` meanwhile.
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn replacing(
        formers: &CertificateIndex,
        listen: &TlsListen,
        tickets: &Arc<TicketKeys>,
        kept: &Arc<KeptCertificates>,
    ) -> Result<(Self, Vec<ContextError>), ContextError> {
        // Without the directory it is unknown which names have their own client authorities.
        if let Some(directory) = &listen.names
            && listen.verifies_clients()
        {
            scan(directory)?;
        }
        let assignments = kept.acme.issued().assign(&listen.ordered_names(), formers, unix_s());
        let mut sources = Sources::of_default(listen, kept, assignments.first());
        sources.inherit_authorities(listen, kept);
        let directory =
            listen.client_authorities_directory.as_deref().map(authorities::digest).transpose()?;
        let load = |sources: &Sources| sources.load(listen, tickets, sources.stamp(directory));
        let (inherited, served) = sources.load_inherited(listen, tickets, kept, directory).unzip();
        let mut default = inherited.map_or_else(|| load(&sources), Ok);
        // An unusable certificate from ACME must not stop the listener that its renewal needs. `update` reports it.
        if let (Err(_), Some(Kept::Issued(pems))) = (&default, &mut sources.paths.kept) {
            pems.clear();
            default = load(&sources);
        }
        let (default, names, ordered) = (Arc::new(default?), Names::default(), Names::default());
        let inner = Inner {
            listen: listen.clone(),
            served: ArcSwap::from_pointee(served.unwrap_or_default()),
            tickets: tickets.clone(),
            kept: kept.clone(),
            loaded: ArcSwap::from_pointee(Loaded { default, local: None, names, assignments, ordered }),
            reported: Mutex::default(),
        };
        let context = Self(Arc::new(inner), None);
        let problems = context.update(Eager::No).problems;
        Ok((context, problems))
    }

    /// The settings from which the context was made.
    pub(crate) fn settings(&self) -> &TlsListen {
        &self.0.listen
    }

    /// Checks the dates of the default certificate, for settings that are new.
    ///
    /// # Errors
    /// The certificate has expired, or is not valid yet.
    pub fn check_dates(&self) -> Result<(), ContextError> {
        let default = &self.0.loaded.load().default;
        valid_now(&default.file, &default.presented.preferred.certificate)
    }

    /// Sets the names under which clients reach the service, in lower case. Its certificates are judged for them.
    pub fn set_served_names(&self, names: Vec<String>) {
        self.0.served.store(Arc::new(names));
    }

    /// The context of a port that `sites` share. Clients that name none of them get this context.
    #[must_use]
    pub fn with_sites(&self, sites: Sites) -> Self {
        Self(Arc::clone(&self.0), Some(Arc::new(sites)))
    }

    /// The context for a client that sends the server name `name`; `None` if it is refused.
    fn for_name(&self, name: Option<&str>) -> Option<&Self> {
        let site = self.1.as_ref().and_then(|sites| sites.host(name.unwrap_or_default().as_bytes()));
        site.map_or(Some(self), Option::as_ref)
    }

    /// The certificates in use, as formers for [`Self::replacing`]. Those from files need a name that `fits`.
    #[must_use]
    pub fn presented(&self, fits: impl Fn(&String) -> bool) -> Vec<Arc<IssuedCertificate>> {
        let loaded = self.0.loaded.load();
        match loaded.assignments.is_empty() {
            true => loaded
                .entries()
                .filter(|it| it.assessment.names.iter().any(&fits))
                .map(|entry| Arc::new(entry.to_former()))
                .collect(),
            false => loaded.issued().collect(),
        }
    }

    /// Adds the certificates that a new process would not find in their files. Blocks on these.
    pub fn export_for_upgrade(&self, certificates: &mut InheritedCertificates) {
        let loaded = self.0.loaded.load_full();
        for entry in loaded.entries().filter(|entry| entry.has_changed_files()) {
            certificates.add(entry, &self.0.served.load());
        }
        for authorities in loaded.entries().filter_map(|entry| entry.changed_authorities()) {
            certificates.add_authorities(authorities);
        }
    }

    /// Adds the digests of the CAs and revocation lists in use.
    pub(crate) fn add_digests(&self, digests: &mut FileDigests) {
        let loaded = self.0.loaded.load();
        let entries = std::iter::once(&loaded.default).chain(loaded.names.entries());
        for authorities in entries.filter_map(|entry| entry.authorities.as_ref()) {
            authorities.add_digests(digests);
        }
        if let (Some(path), Some(digest)) =
            (&self.0.listen.client_authorities_directory, loaded.default.stamp.directory)
        {
            digests.add(path, digest);
        }
    }

    /// Why clients refuse the certificates that they get at `now`, seconds since 1970.
    #[must_use]
    pub fn flaws(&self, now: i64) -> Vec<Flaw> {
        let (listen, loaded) = (&self.0.listen, self.0.loaded.load_full());
        let ordered: &[String] = if let Certificate::Acme(names) = &listen.certificate { names } else { &[] };
        let served = self.0.served.load_full();
        let names: BTreeSet<&String> = served.iter().chain(ordered).collect();
        let reached = |name: &String| {
            let server_name = Some(name.as_str()).filter(|name| name.parse::<IpAddr>().is_err());
            (Some(name.clone()), loaded.select(listen, server_name))
        };
        let unnamed = names.is_empty().then_some((None, &loaded.default));
        let in_directory = loaded.names.by_name().map(|(name, entry)| (Some(name), entry));
        let mut found = BTreeMap::<_, (&Arc<Entry>, BTreeSet<String>)>::new();
        for (name, entry) in names.into_iter().map(reached).chain(unnamed).chain(in_directory) {
            let is_ordered =
                name.as_ref().is_some_and(|name| covers(ordered, name) && loaded.names.find(name).is_none());
            let cause = match entry.assessment.cause(name.as_deref(), now) {
                Some(Cause::OtherNames) if is_ordered => Cause::NotIssued,
                Some(cause) => cause,
                None => continue,
            };
            found.entry((entry.file.as_path(), cause)).or_insert((entry, BTreeSet::new())).1.extend(name);
        }
        let flaws = found.into_iter().map(|((file, cause), (entry, names))| {
            entry.assessment.flaw(file, cause, names.into_iter().collect())
        });
        flaws.collect()
    }

    /// The [`Self::flaws`], and the findings about all other files.
    #[must_use]
    pub fn review(&self, now: i64) -> Review {
        let mut review = Review { flaws: self.flaws(now), ..Review::default() };
        let loaded = self.0.loaded.load();
        for entry in std::iter::once(&loaded.default).chain(loaded.names.entries()) {
            entry.review(now, &mut review);
        }
        review
    }

    /// Why the stand-in is presented although no order is missing. `now`: seconds since 1970.
    #[must_use]
    pub fn acme_defect(&self, now: i64) -> Option<&'static str> {
        let Inner { listen, kept, loaded, .. } = &*self.0;
        if !loaded.load().default.presented.is_stand_in {
            return None;
        }
        match listen.ordered_names().as_slice() {
            [] => Some("its local certificate cannot be issued without authority.key in the state directory"),
            names => kept.acme.defect(names, now),
        }
    }

    /// How a handshake for a name in lower case would verify its client now; `None` if it would be refused.
    pub(crate) fn verification(&self, name: &str) -> Option<Verification> {
        let loaded = self.0.loaded.load();
        (!loaded.names.is_closed(name)).then(|| loaded.select(&self.0.listen, Some(name)).verification)
    }

    /// Why a handshake for a name in lower case would now refuse the client of an open connection, which has shown `chain`.
    pub(crate) fn refusal(&self, name: &str, chain: Option<&PeerChain>) -> Option<&'static str> {
        let loaded = self.0.loaded.load();
        let entry = loaded.select(&self.0.listen, Some(name).filter(|name| !name.is_empty()));
        match chain {
            // The name's own CAs are unknown, and the default ones are not its.
            _ if loaded.names.is_closed(name) => None,
            Some(chain) => entry.refusal(chain),
            None => self.0.listen.client_required.then_some("it has shown none"),
        }
    }

    /// Reads changed files. New connections use them at once, open ones keep theirs; bad files leave the
    /// former ones in use. Blocks on files, so not for a worker's thread.
    #[must_use]
    pub fn reload(&self) -> Reload {
        self.update(Eager::Yes)
    }

    /// Like [`Self::reload`], for a background thread that calls it every few seconds: each problem is
    /// reported only once. Also loads renewed OCSP responses, and drops expired ones.
    #[must_use]
    pub fn refresh(&self) -> Reload {
        self.update(Eager::No)
    }

    /// How many names of the directory have a certificate.
    #[must_use]
    pub fn names(&self) -> usize {
        self.0.loaded.load().names.len()
    }

    /// All certificates by their files, with their lifetimes, the default one first.
    #[must_use]
    pub fn lifetimes(&self) -> Vec<(PathBuf, Lifetime)> {
        let loaded = self.0.loaded.load();
        loaded.entries().map(|entry| (entry.file.clone(), entry.assessment.lifetime)).collect()
    }

    /// The library's session with the default certificate, for a caller that does its own I/O.
    ///
    /// # Errors
    /// The library has no memory.
    pub fn default_ssl(&self) -> Result<Ssl, TlsError> {
        self.0.loaded.load().default.ssl(None, Carrier::Tcp)
    }

    /// The library's session for a client that sends the server name `name`.
    pub(super) fn ssl(
        &self,
        name: Option<&str>,
        hello: Option<&Fields<'_>>,
    ) -> Result<(Ssl, Verification), TlsError> {
        let is_validation = hello.is_some_and(|hello| hello.alpn == ACME_TLS);
        let challenge = name.filter(|_| is_validation).and_then(|name| self.0.kept.acme.tls_challenge(name));
        if let Some(context) = challenge {
            return Ok((server_ssl(&context)?, Verification::default()));
        }
        let entry = self.entry(name)?;
        Ok((entry.ssl(hello, Carrier::Tcp)?, entry.verification))
    }

    /// Like [`Self::ssl`], for QUIC; `None` if the site of that name has no HTTP/3.
    pub(super) fn quic_ssl(
        &self,
        name: Option<&str>,
        hello: &Fields<'_>,
    ) -> Result<Option<(Ssl, Verification)>, TlsError> {
        let entry = self.entry(name)?;
        let ssl = self.has_quic(name).then(|| entry.ssl(Some(hello), Carrier::Quic)).transpose()?;
        Ok(ssl.map(|ssl| (ssl, entry.verification)))
    }

    /// Whether a client that sends the server name `name` may use QUIC.
    pub(crate) fn has_quic(&self, name: Option<&str>) -> bool {
        self.for_name(name).is_some_and(|site| site.0.listen.quic)
    }

    fn entry(&self, name: Option<&str>) -> Result<Arc<Entry>, TlsError> {
        let Self(site, _) = self.for_name(name).ok_or(TlsError::UnrecognizedName)?;
        let loaded = site.loaded.load();
        if name.is_some_and(|name| loaded.names.is_closed(name)) {
            return Err(TlsError::Handshake("a file of the requested name cannot be used".to_owned()));
        }
        Ok(Arc::clone(loaded.select(&site.listen, name)))
    }

    fn update(&self, eager: Eager) -> Reload {
        let inner = &*self.0;
        let mut reported = inner.reported.lock();
        if eager == Eager::Yes {
            reported.clear();
        }
        let before = inner.loaded.load_full();
        let directory = before.default.stamp.directory;
        let mut scan = Scan {
            inner,
            reported: &mut reported,
            directory,
            default: &before.default,
            found: Reload::default(),
        };
        scan.authorities();
        let wanted = inner.listen.ordered_names();
        let assignments = inner.kept.acme.issued().assign(&wanted, &before.issued().collect(), unix_s());
        let sources = Sources::of_default(&inner.listen, &inner.kept, assignments.first());
        let former = assignments.first().and_then(|first| before.ordered.get(&first.names[0]));
        let mut served = inner.served.load().to_vec();
        served.retain(|name| before.names.find(name).is_none());
        let default = scan.entry(&sources, former.or(Some(&before.default)), &served);
        let default = default.unwrap_or_else(|| before.default.clone());
        let ordered = scan.ordered(&assignments, &default, &before);
        let has_both = !inner.listen.local_names.is_empty() && !wanted.is_empty();
        let local = has_both.then(|| Sources::of_local(&inner.listen, &inner.kept));
        let local = local.and_then(|sources| scan.entry(&sources, before.local.as_ref(), &[]));
        let names = scan.names(&before.names);
        for entry in std::iter::once(&default).chain(names.entries()) {
            scan.staple(entry);
        }
        let mut found = scan.found;
        let closed = names.closed.values().next().cloned();
        // A new context has its assignments before it has their entries.
        if found.changed > 0
            || assignments != before.assignments
            || ordered.len() != before.ordered.len()
            || names.closed != before.names.closed
        {
            inner.loaded.store(Arc::new(Loaded { default, local, names, assignments, ordered }));
        }
        let essential =
            [Some(&sources.paths.certificate), inner.listen.client_authorities_directory.as_ref()];
        let bad = essential.into_iter().flatten().find_map(|path| reported.get(path));
        found.unusable = bad.map(|problem| problem.text().to_owned()).or(found.unusable).or(closed);
        found
    }
}

/// Whether a client wants one of the local names. A client that connects to an IP address sends no server name.
fn is_for_local_name(listen: &TlsListen, server_name: Option<&str>) -> bool {
    let Certificate::Acme(names) = &listen.certificate else { return false };
    let mut addresses = names.iter().filter(|name| name.parse::<IpAddr>().is_ok()).peekable();
    match server_name {
        Some(name) => covers(&listen.local_names, name),
        None => addresses.peek().is_some() && addresses.all(|address| listen.local_names.contains(address)),
    }
}

impl fmt::Debug for ServerContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerContext").field("listen", &self.0.listen).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Eager {
    /// Reports known problems again.
    Yes,
    No,
}

/// One pass over the files.
struct Scan<'a> {
    inner: &'a Inner,
    reported: &'a mut HashMap<PathBuf, Reported>,
    /// The digest of the directory of authorities.
    directory: Option<[u8; 32]>,
    /// The default certificate before this pass. A new name starts with its authorities.
    default: &'a Entry,
    found: Reload,
}

impl Scan<'_> {
    /// Reads the directory of authorities.
    fn authorities(&mut self) {
        let Some(directory) = self.inner.listen.client_authorities_directory.as_deref() else { return };
        match authorities::digest(directory) {
            Ok(digest) => {
                self.reported.remove(directory);
                self.directory = Some(digest);
            }
            Err(problem) => self.report(directory, Stamp::of([directory]), problem),
        }
    }

    /// `sources` with the CAs and lists that may replace those in use. A refused list so delays no renewal.
    fn with_judged_authorities<'s>(
        &mut self,
        sources: &'s Sources,
        before: Option<&Arc<Entry>>,
    ) -> Cow<'s, Sources> {
        let Some(former) = sources.former_authorities(before.map_or(self.default, |entry| entry)) else {
            return Cow::Borrowed(sources);
        };
        let stamp = sources.client_stamp(&self.inner.listen, self.directory);
        let (accepted, problem) = former.successor(stamp.clone());
        // Names share the file of lists, and each may judge it by other CAs.
        let key = sources.paths.certificate.join("authorities");
        if let Some(problem) = problem {
            self.found.unusable.get_or_insert_with(|| problem.to_string());
            self.report(&key, stamp, problem);
        } else {
            self.reported.remove(&key);
        }
        let mut judged = sources.clone();
        judged.accepted = Some(accepted);
        Cow::Owned(judged)
    }

    /// The current certificate of `sources`, or the former one if it cannot be used, or is worse for the clients of `names`.
    fn entry(
        &mut self,
        sources: &Sources,
        before: Option<&Arc<Entry>>,
        names: &[String],
    ) -> Option<Arc<Entry>> {
        let sources = &*self.with_judged_authorities(sources, before);
        let (path, stamp) = (&sources.paths.certificate, sources.stamp(self.directory));
        let client_stamp = sources.client_stamp(&self.inner.listen, self.directory);
        let unchanged = before.filter(|before| {
            before.stamp == stamp && before.client_stamp == client_stamp && before.file == *path
        });
        // An issued certificate may have looked expired because the clock was wrong.
        let is_issued = matches!(&sources.paths.kept, Some(Kept::Issued(pems)) if !pems.is_empty());
        if let Some(before) = unchanged.filter(|before| !(before.presented.is_stand_in && is_issued)) {
            self.reported.remove(path);
            return Some(before.clone());
        }
        // Among issued certificates the best one is selected already.
        let rival = before.filter(|_| !matches!(sources.paths.kept, Some(Kept::Issued(_))));
        let loaded = sources.load(&self.inner.listen, &self.inner.tickets, stamp.clone()).and_then(|entry| {
            let Some(rival) = rival else { return Ok(entry) };
            entry.presented.preferred.check_dates_after(&rival.presented.preferred, path)?;
            match entry.regression(rival, names, unix_s()) {
                Some(reason) => Err(ContextError::Worse { path: path.clone(), reason }),
                None => Ok(entry),
            }
        });
        match loaded {
            Ok(entry) if entry.presented.is_stand_in && unchanged.is_some() => unchanged.cloned(),
            Ok(entry) => {
                self.reported.remove(path);
                self.found.changed += 1;
                Some(Arc::new(entry))
            }
            // The next pass tries it again: the reason may have been the time or the names, and not the file.
            Err(problem) => {
                self.report(path, stamp, problem);
                let before = before?;
                if before.client_stamp == client_stamp {
                    return Some(Arc::clone(before));
                }
                self.with_new_authorities(sources, before)
            }
        }
    }

    /// The former certificate with the current authorities and lists: a failed renewal must not delay a revocation.
    fn with_new_authorities(&mut self, sources: &Sources, before: &Arc<Entry>) -> Option<Arc<Entry>> {
        let Inner { listen, tickets, .. } = self.inner;
        let stamp = Stamp { directory: self.directory, ..before.stamp.clone() };
        if let Ok(entry) = sources.load_with(before.presented.clone(), listen, tickets, stamp) {
            self.found.changed += 1;
            return Some(Arc::new(entry));
        }
        // A name with a new and unusable `NAME.ca` must not keep the default authorities.
        (before.verification.policy == sources.client_policy(listen)).then(|| Arc::clone(before))
    }

    /// Loads the certificates from ACME, if there are others than the `default` one.
    fn ordered(&mut self, assignments: &[Assignment], default: &Arc<Entry>, before: &Loaded) -> Names {
        let mut ordered = Names::default();
        let [first, others @ ..] = assignments else { return ordered };
        for assignment in others {
            let former = before.ordered.get(&assignment.names[0]).unwrap_or(&before.default);
            let entry = self.entry(&Sources::of_issued(&self.inner.listen, assignment), Some(former), &[]);
            for name in &assignment.names {
                ordered.insert(name, Arc::clone(entry.as_ref().unwrap_or(former)));
            }
        }
        // A wildcard among the others must not take these names.
        for name in first.names.iter().filter(|_| !others.is_empty()) {
            ordered.insert(name, Arc::clone(default));
        }
        ordered
    }

    fn inherit(&mut self, sources: &Sources) -> Option<Arc<Entry>> {
        let Inner { listen, tickets, kept, .. } = self.inner;
        let mut sources = sources.clone();
        sources.inherit_authorities(listen, kept);
        let entry = match sources.load_inherited(listen, tickets, kept, self.directory) {
            Some((entry, _)) => entry,
            None if sources.accepted.is_some() => {
                sources.load(listen, tickets, sources.stamp(self.directory)).ok()?
            }
            None => return None,
        };
        self.found.changed += 1;
        Some(Arc::new(entry))
    }

    /// Reads the directory of names.
    fn names(&mut self, before: &Names) -> Names {
        let Some(directory) = self.inner.listen.names.as_deref() else { return Names::default() };
        let files = match scan(directory) {
            Ok(files) => files,
            Err(problem) => {
                self.report(directory, Stamp::of([directory]), problem);
                return before.clone();
            }
        };
        self.reported.remove(directory);
        let mut names = Names::default();
        for files in files {
            let sources = Sources::of_name(&self.inner.listen, &files);
            let former = before.get(&files.name).cloned().or_else(|| self.inherit(&sources));
            if let Some(entry) = self.entry(&sources, former.as_ref(), std::slice::from_ref(&files.name)) {
                names.insert(&files.name, entry);
            } else if self.inner.listen.verifies_clients() && files.has_authorities() {
                let why = self.reported.get(&files.certificate).map_or("", Reported::text);
                let reason = format!("{why}; until then, the clients of {} are refused", files.name);
                names.closed.insert(files.name, reason);
            }
        }
        let gone = before.len().saturating_sub(names.len());
        self.found.changed += gone;
        names
    }

    /// Loads the OCSP response of an entry. A missing file means none.
    fn staple(&mut self, entry: &Entry) {
        let Some(path) = entry.ocsp.as_deref().filter(|path| path.exists()) else {
            self.found.changed += usize::from(entry.staple.swap(None).is_some());
            return;
        };
        let stamp = Stamp::of([path]);
        let Credentials { certificate, issuer, .. } = &entry.presented.preferred;
        match ocsp::load(path, certificate, issuer.as_ref()) {
            Ok(der) => {
                self.reported.remove(path);
                if entry.staple.load().as_deref() != Some(&der) {
                    entry.staple.store(Some(Arc::new(der)));
                    self.found.changed += 1;
                }
            }
            Err(problem) => {
                let outdated = |der: &Arc<Vec<u8>>| ocsp::check(der, certificate, issuer.as_ref()).is_err();
                if entry.staple.load().as_ref().is_some_and(outdated) {
                    entry.staple.store(None);
                    self.found.changed += 1;
                }
                self.report(path, stamp, problem);
            }
        }
    }

    fn report(&mut self, path: &Path, stamp: Stamp, problem: ContextError) {
        let reported = Reported::new(stamp, &problem);
        if self.reported.get(path) != Some(&reported) {
            if self.found.problems.iter().all(|known| known.to_string() != reported.text()) {
                self.found.problems.push(problem);
            }
            self.reported.insert(path.to_owned(), reported);
        }
    }
}

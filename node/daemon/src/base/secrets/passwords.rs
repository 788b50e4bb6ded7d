//! Reads the passwords of health checks and the secrets of hooks before each use, from a local file or from the
//! cluster's store.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use cygnet_base::events::{EventLog, Fault};
use cygnet_base::secrets::CertificateSet;
use cygnet_config::model::{Check, ClusterConfig, SecretSource};
use cygnet_config::{CLUSTER_FILE, Problem, text_of};
use cygnet_traffic::health::{PASSWORD_BYTES_MAX, Password};
use cygnet_traffic::tls::KeptCertificates;
use parking_lot::Mutex;

use super::keys;
use crate::base::task;

const UNREADABLE: Fault =
    Fault::warning("node", "of health checks cannot be read", "restore it; the next check reads it again");

/// Reads a password. Blocks on its file.
pub(crate) fn read(source: &SecretSource, kept: &CertificateSet) -> Result<Password, String> {
    match source {
        SecretSource::File(path) => read_file(path).map_err(|why| format!("{}: {why}", path.display())),
        SecretSource::Cluster(name) => match kept.get(name) {
            None => Err(format!("the nodes keep no password {name}: add it with `cygnet password add`")),
            Some(None) => Err(format!("this node cannot open {name}, which the nodes keep")),
            Some(Some(text)) => {
                Password::of_kept(text).ok_or_else(|| format!("{name} is a certificate, not a password"))
            }
        },
    }
}

fn read_file(path: &Path) -> Result<Password, String> {
    // UTF-16 has two bytes for each character, for the byte-order mark, and for CR and LF.
    let bytes = keys::read_up_to(path, 2 * (PASSWORD_BYTES_MAX + 3))?;
    // A secret need not be text.
    Password::of_file(&text_of(&bytes).map_or(bytes, String::into_bytes))
}

/// The passwords of a configuration that this node cannot read.
pub(crate) fn missing(cluster: &ClusterConfig, kept: &KeptCertificates) -> Vec<Problem> {
    let kept = kept.watch().borrow().clone();
    unreadable(sources(cluster), &kept)
}

/// Like [`missing`], without the passwords that the cluster stores.
pub(crate) fn missing_files(cluster: &ClusterConfig) -> Vec<Problem> {
    let files = sources(cluster).filter(|(_, source)| matches!(source, SecretSource::File(_)));
    unreadable(files, &CertificateSet::default())
}

fn unreadable<'c>(
    sources: impl Iterator<Item = (String, &'c SecretSource)>,
    kept: &CertificateSet,
) -> Vec<Problem> {
    sources
        .filter_map(|(key, source)| Some(Problem::new(CLUSTER_FILE, key, read(source, kept).err()?, "")))
        .collect()
}

/// The passwords of a configuration, each with its key.
fn sources(cluster: &ClusterConfig) -> impl Iterator<Item = (String, &SecretSource)> {
    let of_services = cluster.services.iter().flat_map(|service| {
        let passwords = service.check.as_deref().into_iter().flat_map(Check::passwords);
        passwords.map(|(key, source)| (format!("service[{}].check.{key}", service.name), source))
    });
    let of_vips = cluster.vips.iter().flat_map(|vip| {
        let passwords = vip.check.iter().flat_map(|local| local.check.passwords());
        passwords.map(|(key, source)| (format!("vip[{}].check.{key}", vip.name), source))
    });
    let of_hooks = cluster
        .hooks
        .iter()
        .filter_map(|hook| Some((format!("hook[{}].secret", hook.name), hook.secret.as_ref()?)));
    of_services.chain(of_vips).chain(of_hooks)
}

/// The passwords that were read last: they stay in use while their files cannot be read.
#[derive(Debug, Default)]
pub(crate) struct Passwords(Mutex<HashMap<SecretSource, CachedPassword>>);

#[derive(Clone, Debug, Default)]
struct CachedPassword {
    password: Option<Password>,
    /// The reason for the last failed read.
    problem: Option<String>,
}

impl Passwords {
    /// Reads a password again, so that a new one is in use at once.
    ///
    /// # Errors
    /// The password has never been readable.
    pub(crate) async fn get(
        self: Arc<Self>,
        source: SecretSource,
        kept: Arc<CertificateSet>,
        events: EventLog,
    ) -> Result<Password, String> {
        let reload = move || self.reload(&source, &kept, &events);
        task::spawn_blocking(reload).await.map_err(|error| error.to_string())?
    }

    fn reload(
        &self,
        source: &SecretSource,
        kept: &CertificateSet,
        events: &EventLog,
    ) -> Result<Password, String> {
        let found = read(source, kept);
        let mut all = self.0.lock();
        let known = all.entry(source.clone()).or_default();
        match found {
            Ok(password) => {
                events.resolve_for(&UNREADABLE, &item(source));
                *known = CachedPassword { password: Some(password), problem: None };
            }
            Err(problem) => {
                let so = match known.password {
                    Some(_) => "the previous one stays in use",
                    None => "until it can, the servers are not checked",
                };
                events.raise_for(&UNREADABLE, &item(source), format!("{problem}; {so}"));
                known.problem = Some(problem);
            }
        }
        known.password.clone().ok_or_else(|| known.problem.clone().unwrap_or_default())
    }

    /// Drops the passwords that no check needs any more.
    pub(crate) fn keep_only(&self, needed: &[SecretSource], events: &EventLog) {
        let mut all = self.0.lock();
        for (source, _) in all.extract_if(|source, _| !needed.contains(source)) {
            events.resolve_for(&UNREADABLE, &item(&source));
        }
    }
}

fn item(source: &SecretSource) -> String {
    format!("the password {source}")
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_password_is_the_same_however_it_was_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let password_in = |bytes: &[u8]| {
            write(&file, bytes).unwrap();
            read_file(file.path()).unwrap().as_bytes().to_vec()
        };
        for password in ["für".to_owned(), "x".repeat(PASSWORD_BYTES_MAX)] {
            let marked = format!("\u{feff}{password}\r\n");
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(password_in(marked.as_bytes()), password.as_bytes());
            assert_eq!(password_in(&utf16), password.as_bytes());
        }
        assert_eq!(password_in(b"f\xfcr\n"), b"f\xfcr");
    }

    #[test]
    fn an_unreadable_password_keeps_its_last_value_and_is_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let (source, events) = (SecretSource::File(path.clone()), EventLog::default());
        let passwords = Passwords::default();
        let reload = || passwords.reload(&source, &CertificateSet::new(), &events);
        assert!(reload().unwrap_err().contains("No such file"));
        write(&path, "old\n").unwrap();
        set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        let old = reload().unwrap();
        write(&path, "new\n").unwrap();
        assert_ne!(reload().unwrap(), old, "it is read again");
        write(&path, "two\nlines\n").unwrap();
        let known = events.last();
        assert_eq!(reload(), reload());
        assert_eq!(events.last(), known + 1);
        assert_eq!(events.open_faults().len(), 1);
        passwords.keep_only(&[], &events);
        assert!(events.open_faults().is_empty());
        assert!(reload().is_err());
    }

    #[test]
    fn a_stored_password_is_found_and_a_certificate_is_not_taken_for_one() {
        let password = Password::of_file(b"s3cret").unwrap();
        let kept = CertificateSet::from([
            ("db".to_owned(), Some(password.to_kept())),
            ("web".to_owned(), Some(cygnet_base::secrets::PrivatePem::new(b"-----BEGIN".to_vec()))),
            ("closed".to_owned(), None),
        ]);
        let find = |name: &str| read(&SecretSource::Cluster(name.to_owned()), &kept);
        assert_eq!(find("db"), Ok(password));
        for (name, why) in [("web", "certificate"), ("closed", "cannot open"), ("none", "keep no password")] {
            assert!(find(name).unwrap_err().contains(why), "{name}");
        }
    }
}

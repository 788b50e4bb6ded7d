//! The files beside the log: a node's identity and its credentials. They are written by `init`, `join` or `restore`, and
//! updated while the node runs. Each is replaced atomically, and all but `authority.crt` have mode 0600.
//!
//! | file | content |
//! |---|---|
//! | `identity.json` | cluster, number, name, the members last known |
//! | `authority.crt` | the cluster's authority |
//! | `authority.key` | its key; not on a witness |
//! | `node.crt`, `node.key` | this node's certificate and key |

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use cygnet_base::authority::{Authority, Who, fingerprint};
use cygnet_netlink::process::atomic_file::{self, Durability};
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use serde::{Deserialize, Serialize};

use crate::state::MemberRecord;

const IDENTITY: &str = "identity.json";
/// The file in the state directory with the certificate of the cluster's authority.
pub const AUTHORITY_CERTIFICATE: &str = "authority.crt";
const AUTHORITY_KEY: &str = "authority.key";
const NODE_CERTIFICATE: &str = "node.crt";
const NODE_KEY: &str = "node.key";

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityFile {
    /// Name of the cluster.
    pub cluster: String,
    /// The node's number.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The node carries no traffic.
    pub witness: bool,
    /// Whether the link to the other nodes is encrypted.
    pub secure: bool,
    /// The members last known, this one included: where to look for the others when the log is lost.
    pub members: Vec<MemberRecord>,
}

/// The certificates and keys with which a node authenticates itself.
#[derive(Clone)]
pub struct Credentials {
    /// The cluster's authority.
    pub authority: X509,
    /// The authority's private key, if this node has it.
    pub signer: Option<Authority>,
    /// This node's certificate.
    pub certificate: X509,
    /// This node's key.
    pub key: PKey<Private>,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// Reading or writing failed.
    #[error("{}: {error}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The content is invalid.
    #[error("{}: {what}; if it cannot be restored, remove this node from the cluster and join it again", file.display())]
    Content {
        /// The file.
        file: PathBuf,
        /// A description of the problem.
        what: String,
    },
}

fn content(file: PathBuf, what: impl ToString) -> CredentialsError {
    CredentialsError::Content { file, what: what.to_string() }
}

/// Replaces a file atomically.
pub(super) fn write(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), CredentialsError> {
    let file = directory.join(name);
    atomic_file::replace(&file, bytes, 0o600, Durability::Synced)
        .map_err(|error| CredentialsError::File { file, error })
}

/// Clients need the authority's certificate, and `cp` gives a copy the mode of its original.
pub fn make_authority_readable(directory: &Path) {
    // The node itself works with any mode.
    let _ = fs::set_permissions(directory.join(AUTHORITY_CERTIFICATE), fs::Permissions::from_mode(0o644));
}

fn read(directory: &Path, name: &str) -> Result<Option<Vec<u8>>, CredentialsError> {
    let file = directory.join(name);
    match fs::read(&file) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CredentialsError::File { file, error }),
    }
}

/// Whether the directory has a part of another CA than the one with the fingerprint `own`.
pub(super) fn has_other_authority(directory: &Path, own: Option<[u8; 32]>) -> Result<bool, CredentialsError> {
    let key = read(directory, AUTHORITY_KEY)?;
    let Some(pem) = read(directory, AUTHORITY_CERTIFICATE)? else { return Ok(key.is_some()) };
    let found = X509::from_pem(&pem).and_then(|certificate| fingerprint(&certificate));
    let is_own = found.is_ok_and(|found| Some(found) == own);
    Ok(!is_own || key.is_some_and(|key| Authority::from_pem(&pem, &key).is_err()))
}

/// Creates the missing directories of a path. Root gives each to the owner of its parent, as whom the node will run.
///
/// # Errors
/// Those of the file system.
pub fn create_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) else {
        return fs::create_dir_all(directory);
    };
    create_directory(parent)?;
    fs::create_dir_all(directory)?;
    let owner = fs::metadata(parent)?;
    match lchown(directory, Some(owner.uid()), Some(owner.gid())) {
        // Another user keeps the directory, and so does root in a namespace that lacks the owner.
        Err(error)
            if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Gives the files to the owner of the directory: `init` and `join` run as root, the node as its own user.
///
/// # Errors
/// The owner cannot be changed.
pub fn give_to_owner(directory: &Path) -> Result<(), CredentialsError> {
    let given = || {
        let owner = fs::metadata(directory)?;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let now = entry.metadata()?;
            if now.is_file() && (now.uid(), now.gid()) != (owner.uid(), owner.gid()) {
                lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
            }
        }
        Ok(())
    };
    given().map_err(|error| CredentialsError::File { file: directory.to_owned(), error })
}

impl IdentityFile {
    /// Reads the identity file; `None` if this node is in no cluster yet.
    ///
    /// # Errors
    /// Unreadable or garbled.
    pub fn load(directory: &Path) -> Result<Option<Self>, CredentialsError> {
        let Some(bytes) = read(directory, IDENTITY)? else { return Ok(None) };
        let identity = serde_json::from_slice(&bytes);
        identity.map(Some).map_err(|error| content(directory.join(IDENTITY), error))
    }

    /// Writes the identity file.
    ///
    /// # Errors
    /// The disk fails.
    pub fn save(&self, directory: &Path) -> Result<(), CredentialsError> {
        create_directory(directory)
            .map_err(|error| CredentialsError::File { file: directory.to_owned(), error })?;
        write(directory, IDENTITY, &serde_json::to_vec_pretty(self).unwrap_or_default())
    }

    /// The subject of this node's certificate.
    #[must_use]
    pub fn who(&self) -> Who {
        Who { cluster: self.cluster.clone(), id: self.id, name: self.name.clone() }
    }
}

impl Credentials {
    /// Reads the certificates and keys.
    ///
    /// # Errors
    /// Missing, unreadable, or not belonging together.
    pub fn load(directory: &Path) -> Result<Self, CredentialsError> {
        let needed =
            |name: &str| read(directory, name)?.ok_or_else(|| content(directory.join(name), "it is missing"));
        let authority_pem = needed(AUTHORITY_CERTIFICATE)?;
        let authority = X509::from_pem(&authority_pem)
            .map_err(|error| content(directory.join(AUTHORITY_CERTIFICATE), error))?;
        let signer = read(directory, AUTHORITY_KEY)?.map(|key| {
            Authority::from_pem(&authority_pem, &key)
                .map_err(|_| content(directory.join(AUTHORITY_KEY), "it is not the key of authority.crt"))
        });
        let certificate = X509::from_pem(&needed(NODE_CERTIFICATE)?)
            .map_err(|error| content(directory.join(NODE_CERTIFICATE), error))?;
        let key = PKey::private_key_from_pem(&needed(NODE_KEY)?)
            .map_err(|error| content(directory.join(NODE_KEY), error))?;
        let fits = certificate.public_key().is_ok_and(|public| public.public_eq(&key));
        if !fits {
            return Err(content(directory.join(NODE_KEY), "it is not the key of node.crt"));
        }
        Ok(Self { authority, signer: signer.transpose()?, certificate, key })
    }

    /// Writes the certificates and keys.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, directory: &Path) -> Result<(), CredentialsError> {
        let internal = |error: openssl::error::ErrorStack| content(directory.to_owned(), error);
        create_directory(directory)
            .map_err(|error| CredentialsError::File { file: directory.to_owned(), error })?;
        write(directory, AUTHORITY_CERTIFICATE, &self.authority.to_pem().map_err(internal)?)?;
        make_authority_readable(directory);
        if let Some(signer) = &self.signer {
            write(directory, AUTHORITY_KEY, &signer.key_pem().map_err(internal)?)?;
        }
        write(directory, NODE_KEY, &self.key.private_key_to_pem_pkcs8().map_err(internal)?)?;
        self.save_certificate(directory)
    }

    /// Writes only this node's certificate.
    pub(super) fn save_certificate(&self, directory: &Path) -> Result<(), CredentialsError> {
        let pem = self.certificate.to_pem().map_err(|error| content(directory.to_owned(), error))?;
        write(directory, NODE_CERTIFICATE, &pem)
    }

    /// Loads the key of an earlier attempt to join, or generates and stores a new one. The cluster accepts a repeated
    /// request with the same key.
    ///
    /// # Errors
    /// The disk or OpenSSL fails.
    pub fn key_for_joining(directory: &Path) -> Result<PKey<Private>, CredentialsError> {
        if let Some(pem) = read(directory, NODE_KEY)?
            && let Ok(key) = PKey::private_key_from_pem(&pem)
        {
            return Ok(key);
        }
        create_directory(directory)
            .map_err(|error| CredentialsError::File { file: directory.to_owned(), error })?;
        let internal = |error: openssl::error::ErrorStack| content(directory.join(NODE_KEY), error);
        let key = cygnet_base::authority::new_key().map_err(internal)?;
        write(directory, NODE_KEY, &key.private_key_to_pem_pkcs8().map_err(internal)?)?;
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use cygnet_base::authority::new_key;

    use super::*;

    #[test]
    fn credentials_round_trip_and_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("demo").unwrap();
        let key = new_key().unwrap();
        let public = PKey::public_key_from_der(&key.public_key_to_der().unwrap()).unwrap();
        let who = Who { cluster: "demo".into(), id: 1, name: "lb1".into() };
        let certificate = authority.sign(&public, &who, 10).unwrap();
        let made = Credentials {
            authority: authority.certificate.clone(),
            signer: Some(authority),
            certificate,
            key,
        };
        made.save(dir.path()).unwrap();
        let back = Credentials::load(dir.path()).unwrap();
        assert!(back.signer.is_some() && back.key.public_eq(&made.key));
        for file in fs::read_dir(dir.path()).unwrap() {
            let file = file.unwrap();
            let mode = if file.file_name() == AUTHORITY_CERTIFICATE { 0o644 } else { 0o600 };
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, mode, "{:?}", file.path());
        }
        let other = new_key().unwrap().private_key_to_pem_pkcs8().unwrap();
        fs::write(dir.path().join(NODE_KEY), other).unwrap();
        let error = Credentials::load(dir.path()).err().unwrap().to_string();
        assert!(error.contains("not the key of node.crt") && error.contains("join it again"), "{error}");
    }

    #[test]
    fn a_new_state_directory_and_its_files_belong_to_the_owner_of_its_parent() {
        let parent = tempfile::tempdir().unwrap();
        // Only root can give it away.
        let _ = lchown(parent.path(), Some(65534), Some(65534));
        let state = parent.path().join("cygnet/node");
        Credentials::key_for_joining(&state).unwrap();
        give_to_owner(&state).unwrap();
        for path in state.join(NODE_KEY).ancestors().take(3) {
            assert_eq!(path.metadata().unwrap().uid(), parent.path().metadata().unwrap().uid(), "{path:?}");
        }
    }
}

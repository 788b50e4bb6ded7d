//! The locations of passwords and other secrets.

use std::fmt;
use std::path::PathBuf;

use super::CLUSTER_CERTIFICATE;

/// The location of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SecretSource {
    /// A file on each node.
    File(PathBuf),
    /// Stored in the cluster under this name.
    Cluster(String),
}

/// Formats the location as in the cluster file.
impl fmt::Display for SecretSource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(out, "{}", path.display()),
            Self::Cluster(name) => write!(out, "{CLUSTER_CERTIFICATE}{name}"),
        }
    }
}

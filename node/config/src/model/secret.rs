//! The locations of passwords and other secrets.

use std::fmt;
use std::path::{Path, PathBuf};

use super::{
    Authority, CLUSTER_CERTIFICATE, Certificate, ClusterConfig, HttpFile, KeySource, Service, TlsConnect, Vip,
};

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

impl ClusterConfig {
    /// The files with private keys or passwords, and the directories of `tls.names`, which have such files.
    pub fn private_files(&self) -> impl Iterator<Item = &Path> {
        let of_listeners = self.tls_listeners().flat_map(|(_, tls)| {
            let certificate = if let Certificate::File(path) = &tls.certificate { Some(path) } else { None };
            tls.key.as_ref().or(certificate).into_iter().chain(&tls.names)
        });
        let keys = of_listeners.chain(self.outgoing_tls().flat_map(|tls| &tls.certificate));
        let files = self.services.iter().flat_map(Service::http_files);
        let passwords = files.filter(|(_, kind, _)| *kind == HttpFile::Passwords).map(|(.., path)| path);
        keys.map(PathBuf::as_path).chain(passwords).chain(self.secret_files())
    }

    /// The files that have one password or token, such as that of a check.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        self.checks()
            .flat_map(|(_, check)| check.passwords().map(|(_, source)| source))
            .chain(self.hooks.iter().flat_map(|hook| &hook.secret))
            .chain(self.acme.iter().flat_map(Authority::secrets))
            .filter_map(|secret| match secret {
                SecretSource::File(path) => Some(path.as_path()),
                SecretSource::Cluster(_) => None,
            })
            .chain(self.vips.iter().flat_map(Vip::key_files))
    }

    /// The TLS settings of all connections that a node opens.
    pub fn outgoing_tls(&self) -> impl Iterator<Item = &TlsConnect> {
        let servers = self.services.iter().flat_map(Service::all_servers);
        (self.hooks.iter().flat_map(|hook| &hook.tls))
            .chain(self.acme.iter().flat_map(|authority| &authority.tls))
            .chain(self.checks().flat_map(|(_, check)| &check.tls))
            .chain(servers.filter_map(|server| server.tls.as_deref()))
    }
}

impl Vip {
    /// The files with the keys that sign its advertisements.
    pub fn key_files(&self) -> impl Iterator<Item = &Path> {
        self.auth.iter().flat_map(|auth| &auth.keys).filter_map(|key| match &key.source {
            KeySource::File(path) => Some(path.as_path()),
            KeySource::Inline(_) => None,
        })
    }
}

//! Judges shared CAs and revocation lists before they are committed. Each content has a new path, so no reload does.

use std::collections::{BTreeMap, HashSet};

use cygnet_config::model::{ClusterConfig, Service, SharedFile};
use cygnet_config::{Problem, all_servers};

use crate::tls::TrustFiles;

/// The shared files of `new` that are worse than those of `running`. Both name this node's copies. Blocks on them.
#[must_use]
pub fn check_shared_trust(new: &ClusterConfig, running: &ClusterConfig) -> Vec<Problem> {
    let before: BTreeMap<_, _> = running.services.iter().flat_map(trust_files).collect();
    let mut judged = HashSet::new();
    let mut problems = Vec::new();
    for (key, files) in new.services.iter().flat_map(trust_files) {
        let mut paths = files.authorities.into_iter().chain(files.revocations);
        if let Some(&former) = before.get(&key)
            && former != files
            && paths.any(|path| SharedFile::versions_of(path).is_some())
            && judged.insert((former, files))
            && let Some(error) = files.regression(former)
        {
            problems.push(error.to_problem(key));
        }
    }
    problems
}

/// The shared revocation lists of `new` that replace another content of `old`, each with that one. Both are as written.
#[must_use]
pub fn replaced_revocations<'c>(
    new: &'c ClusterConfig,
    old: &'c ClusterConfig,
) -> BTreeMap<SharedFile<'c>, SharedFile<'c>> {
    let before: BTreeMap<_, _> = old.services.iter().flat_map(trust_files).collect();
    let pairs = new.services.iter().flat_map(trust_files).filter_map(|(key, files)| {
        SharedFile::of(files.revocations?).zip(SharedFile::of(before.get(&key)?.revocations?))
    });
    pairs.filter(|(list, former)| list.digest != former.digest).collect()
}

/// The files that verify the clients and servers of a service, by the keys of their tables.
pub(super) fn trust_files(service: &Service) -> Vec<(String, TrustFiles<'_>)> {
    let name = &service.name;
    let mut all = Vec::new();
    if let Some(tls) = service.tls.as_ref().filter(|tls| tls.verifies_clients()) {
        let files = TrustFiles {
            authorities: tls.client_authorities.as_deref(),
            directory: tls.client_authorities_directory.as_deref(),
            revocations: tls.client_revocations.as_deref(),
        };
        all.push((format!("service[{name}].tls"), files));
    }
    let of_servers =
        all_servers(service).filter_map(|it| Some((it.tls.as_deref()?, format!("server[{}]", it.name))));
    let of_check = service.check.iter().flat_map(|check| &check.tls).map(|tls| (tls, "check".to_owned()));
    for (tls, table) in of_servers.chain(of_check) {
        let files = TrustFiles {
            authorities: tls.authorities.as_deref(),
            directory: None,
            revocations: tls.revocations.as_deref(),
        };
        all.push((format!("service[{name}].{table}.tls"), files));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::tests::pki::Pki;

    #[test]
    fn only_a_shared_list_that_locks_peers_out_is_refused() {
        let pki = Pki::new();
        for settings in [
            "servers = ['10.0.0.1:80']\ntls = { client_authorities = 'ROOT', client_revocations = 'LIST' }",
            "server = [{ name = 's', address = '10.0.0.1:443', tls = { authorities = 'ROOT', revocations = 'LIST' } }]",
        ] {
            let config = |folder: &str, version: u8, issuer: &Pki| {
                let content = std::fs::read(issuer.revoke(&[])).unwrap();
                let list = pki.write(&format!("{folder}/name/{version:032}/list"), &content);
                let text = format!("[[site]]\nnames = ['a.test']\n{settings}")
                    .replace("ROOT", pki.path("root.pem").to_str().unwrap())
                    .replace("LIST", list.to_str().unwrap());
                cygnet_config::parse_cluster(&text, "c").unwrap()
            };
            let running = config(SharedFile::FOLDER, 1, &pki);
            let problems = |new| check_shared_trust(&new, &running).len();
            assert_eq!(problems(config(SharedFile::FOLDER, 2, &pki)), 0);
            assert_eq!(problems(config(SharedFile::FOLDER, 3, &Pki::new())), 1);
            assert_eq!(problems(config("local", 4, &Pki::new())), 0);
        }
    }
}

//! Finds the files of a plan that the new process of an upgrade could not load as they are in use. Blocks on them.

use std::collections::{BTreeMap, HashSet};

use super::Plan;
use crate::tls::{ClientContext, ContextError};

impl Plan {
    /// The pages, lists and password files that have changed on the disk, with the contents in use.
    #[must_use]
    pub fn former_rule_files(&self) -> BTreeMap<String, Vec<u8>> {
        let mut contents = BTreeMap::new();
        for (path, bytes) in self.rule_files.iter().filter_map(|(_, file)| file.former_content()) {
            contents.entry(path.to_string_lossy().into_owned()).or_insert_with(|| bytes.to_vec());
        }
        contents
    }

    /// Why the TLS files for a server, which work in this plan, cannot be loaded again.
    #[must_use]
    pub fn lost_server_file(&self) -> Option<ContextError> {
        let servers = self.services.iter().flat_map(|service| &service.servers);
        let settings: HashSet<_> =
            servers.filter_map(|server| Some(server.tls.as_ref()?.as_ref().ok()?.settings())).collect();
        settings
            .into_iter()
            .filter(|tls| tls.authorities.is_some() || tls.revocations.is_some() || tls.certificate.is_some())
            .find_map(|tls| ClientContext::new(tls).err())
    }
}

//! The access lists of a plan.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::Acl;

use crate::access::Permits;
use crate::access::acl::AccessList;
use crate::access::geo::Countries;

/// The lists of a configuration by name, each compiled once.
#[derive(Debug)]
pub(in crate::plan) struct Lists<'a>(HashMap<&'a str, Arc<dyn Permits>>);

impl<'a> Lists<'a> {
    pub(in crate::plan) fn new(acls: &'a [Acl], countries: Option<&Arc<Countries>>) -> Self {
        let compiled = |acl: &'a Acl| -> (&'a str, Arc<dyn Permits>) {
            (acl.name.as_str(), Arc::new(AccessList::new(acl, countries)))
        };
        Self(acls.iter().map(compiled).collect())
    }

    /// The list with this name. A missing list denies all clients, because its purpose was to keep some out.
    /// The configuration makes sure that only Pen's front end can name a missing list.
    pub(in crate::plan) fn get(&self, name: &str) -> Arc<dyn Permits> {
        self.0.get(name).map_or_else(|| Arc::new(DenyAll) as Arc<dyn Permits>, Arc::clone)
    }

    /// Like [`Self::get`], for an optional name.
    pub(in crate::plan) fn named(&self, name: Option<&String>) -> Option<Arc<dyn Permits>> {
        name.map(|name| self.get(name))
    }
}

/// Stands for a missing list.
#[derive(Debug)]
struct DenyAll;

impl Permits for DenyAll {
    fn permits(&self, _: IpAddr) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unset_list_permits_all_and_a_missing_list_denies_all() {
        let acls = [Acl { name: "all".to_owned(), entries: Vec::new() }];
        let lists = Lists::new(&acls, None);
        assert!(lists.named(None).is_none());
        let says =
            |name: &str| lists.named(Some(&name.to_owned())).map(|list| list.permits([192, 0, 2, 1].into()));
        assert_eq!((says("all"), says("other")), (Some(true), Some(false)));
    }
}

//! Parses `[defaults]`: the values that services, sites, servers and health checks inherit.

use std::path::PathBuf;

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{self, CHECK, HTTP, Key, SERVER, SERVICE, SITE};
use crate::model::{Check, CheckKind, Endpoint, Http, SendExpect, Server, Service, Site};
use crate::text::problem::Report;

/// The tables of `[defaults]`. Their faults have been reported.
#[derive(Default)]
pub(crate) struct Defaults<'d> {
    pub(crate) service: Option<Section<'d>>,
    pub(crate) site: Option<Section<'d>>,
    pub(crate) http: Option<Section<'d>>,
    pub(crate) server: Option<Section<'d>>,
    pub(crate) check: Option<Section<'d>>,
}

impl<'d> Defaults<'d> {
    pub(crate) fn new(root: &Section<'d>, report: &mut Report<'_>) -> Self {
        let Some(all) = root.table(report, "defaults") else { return Self::default() };
        all.refuse_unknown(report, &["service", "site", "http", "server", "check"]);
        let check = Check::new(CheckKind::Tcp(SendExpect::default()));
        let server = Server::new("", Endpoint::Unix(PathBuf::new()));
        Self {
            service: table(&all, report, "service", SERVICE, Service::new("")),
            site: table(&all, report, "site", SITE, Site::default()),
            http: table(&all, report, "http", HTTP, Http::default()),
            server: table(&all, report, "server", SERVER, server),
            check: table(&all, report, "check", CHECK, check),
        }
    }

    /// Whether `[defaults.service]` has this key.
    pub(crate) fn has_for_services(&self, key: &str) -> bool {
        self.service.as_ref().is_some_and(|section| section.has(key))
    }
}

/// Validates one table by reading it into a scratch `model`. Each object later reads the values that apply to it.
fn table<'d, M>(
    all: &Section<'d>,
    report: &mut Report<'_>,
    name: &str,
    keys: &[Key<M>],
    mut model: M,
) -> Option<Section<'d>> {
    let section = all.table(report, name)?;
    let keys = || keys.iter().filter(|key| key.inheritable);
    section.refuse_unknown(report, &keys::names(keys()));
    tables::read_values(keys(), &section, report, &mut model);
    Some(section)
}

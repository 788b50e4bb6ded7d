//! The cluster file. All its variants have the same servers and timers, so promises need not know which one runs.

use std::fmt::Write;

use super::topology::{
    ADVERT_INTERVAL, CHECK_INTERVAL, FALL, INSIDE, NAME_SERVER, Name, POOL, PUBLIC, Protocol, SERVICES,
    Service, VIPS, address,
};
use super::world::hooks;
use crate::nameserver::DOMAIN;

/// The variants that `apply` chooses from.
pub(super) const VARIANTS: &[Name] = &["plain", "weights", "order", "checks", "timeouts"];
/// The variant with a check that no web server passes.
pub(super) const TYPO: Name = "typo";

/// Keys that released versions lack. They are used if all programs of the run have them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Features {
    pub backup: bool,
    pub local_hooks: bool,
}

pub(super) fn text(variant: Name, features: Features) -> String {
    let mut text = format!("[dns]\nnameservers = [\"{}\"]\n", address(NAME_SERVER));
    for (id, vip) in (51..).zip(VIPS) {
        let _ = write!(
            text,
            "[[vip]]\nname = \"{}\"\naddress = \"{}\"\nprotocol = \"vrrp3\"\nid = {id}\nmode = \"hold\"\n\
             interval = \"{}ms\"\nsync_group = \"edge\"\n",
            vip.name,
            vip.address,
            ADVERT_INTERVAL.as_millis()
        );
    }
    for service in SERVICES {
        text += &service_table(service, variant);
        text += &check_table(service, variant);
        text += &server_tables(service, variant, features);
    }
    text + &hooks::tables(features)
}

fn service_table(service: &Service, variant: Name) -> String {
    let Service { name, port, .. } = service;
    let mut text = format!(
        "[[service]]\nname = \"{name}\"\nlisten = [\"{}:{port}\"]\nwhen_none = \"refuse\"\n",
        PUBLIC.address
    );
    if service.kernel {
        text += &format!("forward = \"kernel\"\nsource = \"{}\"\n", INSIDE.address);
    } else if variant == "timeouts" {
        text += "connect_timeout = \"2s\"\nidle_timeout = \"never\"\n";
    }
    if service.protocol == Protocol::Redis {
        text += "min_usable = 1\n";
    }
    if service.pooled {
        text += "sticky = \"12h\"\n";
    }
    text
}

fn check_table(service: &Service, variant: Name) -> String {
    let request = match (service.protocol, variant) {
        (Protocol::Redis, _) => "type = \"redis\"\nrole = \"primary\"",
        (Protocol::Http, "checks") => "type = \"http\"\npath = \"/ready\"",
        (Protocol::Http, TYPO) => "type = \"http\"\npath = \"/raedy\"",
        (Protocol::Http, _) => "type = \"http\"",
    };
    format!(
        "[service.check]\n{request}\ninterval = \"{}ms\"\nfall = {FALL}\nrise = {}\non_down = \"{}\"\n",
        CHECK_INTERVAL.as_millis(),
        if variant == "checks" { 1 } else { 2 },
        if service.closes { "close" } else { "keep" }
    )
}

fn server_tables(service: &Service, variant: Name, features: Features) -> String {
    let port = service.server_port();
    let table = |name: &str, host: String, more: &str| {
        format!("[[service.server]]\nname = \"{name}\"\naddress = \"{host}:{port}\"\n{more}")
    };
    if service.pooled {
        return table(POOL, format!("{POOL}.{DOMAIN}"), "resolve = \"all\"\n");
    }
    let mut tables = Vec::new();
    for (weight, machine) in (1..).zip(service.machines) {
        let more = if variant == "weights" { format!("weight = {weight}\n") } else { String::new() };
        tables.push(table(machine, address(machine).to_string(), &more));
    }
    if let Some(backup) = service.backup.filter(|_| features.backup) {
        tables.push(table(backup, address(backup).to_string(), "backup = true\n"));
    }
    if variant == "order" {
        tables.reverse();
    }
    tables.concat()
}

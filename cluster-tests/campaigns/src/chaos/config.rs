//! The cluster file. All its variants have the same servers and timers, so most promises need not know which one runs.

use std::fmt::Write;

use cygnet_lab::nameserver::DOMAIN;
use cygnet_lab::page_port;
use cygnet_lab::pebble::Pebble;

use super::topology::{
    ADVERT_INTERVAL, ASSETS, CACHE, CALLS, CHECK_INTERVAL, DATABASES, FALL, FLOW_TIMEOUT, INSIDE, ISLAND_FAR,
    ISLAND_GATEWAY, ISLAND_VIP, KEEP_ALIVE, Mode, NAME_SERVER, Name, POOL, PORTAL, PORTAL_HOST,
    PORTAL_NODE_PORT, PUBLIC, Protocol, SERVICES, SHOP, STORE, Service, VIPS, address,
};
use super::world::hooks;

/// The variants that `apply` chooses from.
pub(super) const VARIANTS: &[Name] =
    &["plain", "weights", "order", "checks", "timeouts", PASSIVE, QUEUED, UNPROBED];
/// The variant in which the site's servers leave the rotation when their requests fail.
pub(super) const PASSIVE: Name = "passive";
/// The variant in which each server of [`ASSETS`] takes one request at a time. Only uploads go there.
pub(super) const QUEUED: Name = "queued";
/// The variant without probes between the nodes.
pub(super) const UNPROBED: Name = "unprobed";
/// The variant with a check that no web server passes.
pub(super) const TYPO: Name = "typo";

/// The path to which a rule of the site responds with the name of the variant.
pub(super) const FIXED_PATH: &str = "/fixed";
/// The path whose service depends on the variant.
pub(super) const ROUTED_PATH: &str = "/routed";

/// The path that leads to [`ASSETS`] if [`ROUTED_PATH`] does not. Its servers read the whole body before they respond.
pub(super) const UPLOAD_PATH: &str = "/assets";

/// The service that gets the requests for [`ROUTED_PATH`].
pub(super) fn route(variant: Name) -> &'static Service {
    if ["plain", "order"].contains(&variant) { &ASSETS } else { &PORTAL }
}

/// The variant that a response or a configuration names.
pub(super) fn variant_in(text: &str) -> Option<Name> {
    let (_, rest) = text.split_once("variant=")?;
    VARIANTS.iter().copied().chain([TYPO]).find(|variant| rest.starts_with(variant))
}

/// The file of a variant.
pub(super) fn text(variant: Name, mode: Mode, authority: &Pebble) -> String {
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
        if mode != Mode::Plain && vip.name == PUBLIC.name {
            text += "spread = \"source-hash\"\n";
            text.extend((mode == Mode::Routed).then_some("routed = true\n"));
        }
        text.extend((variant == UNPROBED).then_some("probes = false\n"));
        if mode.has_routes() && vip.name == PUBLIC.name {
            let metric = if variant == "weights" { 10 } else { 0 };
            let _ = write!(
                text,
                "unadvertised = [\"{ISLAND_VIP}/24\"]\n\
                 routes = [{{ to = \"{ISLAND_FAR}\", via = \"{ISLAND_GATEWAY}\", metric = {metric} }}]\n"
            );
        }
    }
    for service in SERVICES {
        text += &service_table(service, variant);
        text += &check_table(service, variant);
        text += &server_tables(service, variant);
    }
    text += &site_tables(variant);
    text += &authority.table();
    text.extend((mode == Mode::Plain).then(|| crowd(variant)));
    text += "[defaults.http]\nhttp3 = true\n";
    text += &page_port::table();
    text + &hooks::tables()
}

/// Many sites. One variant also needs the log's limits for a long text.
fn crowd(variant: Name) -> String {
    let site = |number| {
        format!(
            "[[site]]\nnames = [\"s{number}.test\"]\nlisten = [\"127.0.0.1:8999\"]\ntls = false\nrule = [{{ respond = 204 }}]\n"
        )
    };
    let padding = if variant == "order" { 1 << 20 } else { 0 };
    (0..300).map(site).chain([format!("#{}\n", "-".repeat(padding))]).collect::<Vec<_>>().concat()
}

/// The name that only [`with_other_names`] gives to a service.
pub(super) const NEW_NAME: Name = "depot";
/// A proxied and a forwarded service exchange their names, and two others get new names.
const RENAMES: [(Name, Name); 4] =
    [(CACHE.name, SHOP.name), (SHOP.name, CACHE.name), (STORE.name, NEW_NAME), (CALLS.name, "voice")];

/// The name of a service in a file [`with_other_names`].
pub(super) fn other_name(service: &Service) -> Name {
    RENAMES.iter().find(|(old, _)| *old == service.name).map_or(service.name, |(_, new)| *new)
}

/// Applies [`RENAMES`] to a file.
pub(super) fn with_other_names(text: &str) -> String {
    let key = |name: &str| format!("name = \"{name}\"");
    let rename = |line: &str| RENAMES.iter().find(|(old, _)| line == key(old)).map(|(_, new)| key(new));
    text.lines().map(|line| rename(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

/// The site and the service behind its rule. They share a cookie, and each response names the variant.
fn site_tables(variant: Name) -> String {
    let common = "when_none = \"refuse\"\nconnect_timeout = \"1s\"\nhttp.cookie = \"lb\"\n";
    let servers = |service| check_table(service, variant) + &server_tables(service, variant);
    let routed = if *route(variant) == ASSETS { ROUTED_PATH } else { UPLOAD_PATH };
    let passive = if variant == PASSIVE { "max_fails = 3\nfail_timeout = \"1s\"\n" } else { "" };
    let queue = if variant == QUEUED { "queue = 100\n" } else { "" };
    format!(
        r#"[[site]]
name = "{portal}"
names = ["{PORTAL_HOST}"]
listen = ["{vip}:{port}", "0.0.0.0:{PORTAL_NODE_PORT}"]
http.keep_alive = "{keep_alive}s"
http.request_headers = {{ "X-Variant" = "{variant}" }}
rule = [
    {{ path = "{FIXED_PATH}", respond = 200, text = "variant={variant}" }},
    {{ path = "{routed}", service = "{assets}" }},
]
{passive}{common}{portal_servers}[[service]]
name = "{assets}"
http.balance = "request"
http.keep_alive = "{keep_alive}s"
{queue}{common}{assets_servers}"#,
        portal = PORTAL.name,
        assets = ASSETS.name,
        vip = PUBLIC.address,
        port = PORTAL.port,
        keep_alive = KEEP_ALIVE.as_secs(),
        portal_servers = servers(&PORTAL),
        assets_servers = servers(&ASSETS),
    )
}

/// The name of the service's table.
fn kind(service: &Service) -> &'static str {
    if *service == PORTAL { "site" } else { "service" }
}

fn service_table(service: &Service, variant: Name) -> String {
    let Service { name, port, data_ports, .. } = service;
    let mut listen = vec![format!("{}:{port}", PUBLIC.address)];
    let mut text = format!("[[service]]\nname = \"{name}\"\n");
    if service.has_range() {
        listen.push(format!("{}:{}-{}", PUBLIC.address, data_ports.start, data_ports.end - 1));
        text += "algorithm = \"source-hash\"\n";
    }
    text += &format!("listen = {listen:?}\n");
    // `when_none = "refuse"` would keep readers from the primary.
    if service.protocol != Protocol::RedisReplica {
        text += "when_none = \"refuse\"\n";
    }
    if service.kernel {
        text += &format!("forward = \"kernel\"\nsource = \"{}\"\n", INSIDE.address);
    } else if service.protocol == Protocol::Udp {
        text += &format!("transport = \"udp\"\nidle_timeout = \"{}s\"\n", FLOW_TIMEOUT.as_secs());
    } else if variant == "timeouts" {
        text += "connect_timeout = \"2s\"\nidle_timeout = \"never\"\n";
    }
    if service.machines == DATABASES {
        text += "min_usable = 1\n";
    }
    if service.is_sticky() {
        text += "sticky = \"12h\"\n";
    }
    text
}

fn check_table(service: &Service, variant: Name) -> String {
    let request = match (service.protocol, variant) {
        (Protocol::Redis, _) => "type = \"redis\"\nrole = \"primary\"",
        (Protocol::RedisReplica, _) => "type = \"redis\"\nrole = \"replica\"",
        (_, "checks") => "type = \"http\"\npath = \"/ready\"",
        (_, TYPO) => "type = \"http\"\npath = \"/raedy\"",
        _ => "type = \"http\"",
    };
    format!(
        "[{}.check]\n{request}\ninterval = \"{}ms\"\nfall = {FALL}\nrise = {}\non_down = \"{}\"\n",
        kind(service),
        CHECK_INTERVAL.as_millis(),
        if variant == "checks" { 1 } else { 2 },
        if service.closes { "close" } else { "keep" }
    )
}

fn server_tables(service: &Service, variant: Name) -> String {
    let kind = kind(service);
    let port = if service.has_range() { "*".to_owned() } else { service.server_port().to_string() };
    let table = |name: &str, host: String, more: &str| {
        format!("[[{kind}.server]]\nname = \"{name}\"\naddress = \"{host}:{port}\"\n{more}")
    };
    if service.pooled {
        return table(POOL, format!("{POOL}.{DOMAIN}"), "resolve = \"all\"\n");
    }
    let mut tables = Vec::new();
    for (weight, machine) in (1..).zip(service.machines) {
        let mut more = match variant {
            "weights" => format!("weight = {weight}\n"),
            QUEUED if *service == ASSETS => "max = 1\n".to_owned(),
            _ => String::new(),
        };
        if service.protocol == Protocol::Udp {
            more += &format!("check_port = {}\n", SHOP.server_port());
        }
        tables.push(table(machine, address(machine).to_string(), &more));
    }
    if let Some(backup) = service.backup {
        tables.push(table(backup, address(backup).to_string(), "backup = true\n"));
    }
    if variant == "order" {
        tables.reverse();
    }
    tables.concat()
}

//! Translates the addresses, routes and tracked interfaces of a `vrrp_instance`.

use std::net::IpAddr;

use ipnet::IpNet;

use super::tree::{Statement, parsed};
use crate::draft::{Item, Value};
use crate::pair::Router;
use crate::report::{Directive, Notes};

/// The interface of each address and route that is not on the router's own, with the lines that say so.
#[derive(Default)]
struct Devices(Vec<(String, String)>, Vec<Directive>);

impl Devices {
    fn add(&mut self, key: &impl ToString, device: &str, source: Directive, router: &Router) {
        if device != router.interface.value {
            self.0.push((key.to_string(), device.to_owned()));
            self.1.push(source);
        }
    }
}

/// Adds all three to the router, whose interface is set.
pub(super) fn translate(instance: &Statement, router: &mut Router, notes: &mut Notes) {
    let mut devices = Devices::default();
    for (keyword, key) in [("virtual_ipaddress", "addresses"), ("virtual_ipaddress_excluded", "unadvertised")]
    {
        let (mut texts, mut sources) = (Vec::new(), Vec::new());
        for entry in instance.entries(keyword, notes) {
            if let Some(text) = address(entry, key == "addresses", router, &mut devices, notes) {
                texts.push(text);
                sources.push(entry.directive);
            }
        }
        match &texts[..] {
            [] => &mut router.shared,
            [only] if key == "addresses" => router.shared.set("address", only, sources),
            _ => router.shared.set(key, texts, sources),
        };
    }
    let (mut routes, mut sources) = (Vec::new(), Vec::new());
    for entry in instance.entries("virtual_routes", notes) {
        match route(entry, router, &mut devices) {
            Ok(route) => {
                notes.translated(entry.directive);
                routes.push(route);
                sources.push(entry.directive);
            }
            Err(word) => {
                notes.lost(
                    entry.directive,
                    format!("a route with `{word}` is left out; a local hook can add it"),
                );
            }
        }
    }
    if !routes.is_empty() {
        router.shared.set("routes", routes, sources);
    }
    if !devices.0.is_empty() {
        router.local.set("interfaces", Value::map(devices.0), devices.1);
    }
    track_interfaces(instance, router, notes);
}

/// Parses an address with an optional prefix length.
fn network(text: &str) -> Option<IpNet> {
    parsed(text).or_else(|| parsed::<IpAddr>(text).map(IpNet::from))
}

fn address(
    entry: &Statement,
    is_advertised: bool,
    router: &mut Router,
    devices: &mut Devices,
    notes: &mut Notes,
) -> Option<String> {
    let Some(network) = network(entry.keyword()) else {
        entry.reject(notes);
        return None;
    };
    let address = network.addr();
    if router.addresses.contains(&address) || router.unadvertised.contains(&address) {
        notes.different(
            entry.directive,
            "the address is listed once; remove the repetition before keepalived runs beside Cygnet",
        );
        return None;
    }
    if is_advertised && router.addresses.first().is_some_and(|first| first.is_ipv4() != address.is_ipv4()) {
        notes.not_needed(entry.directive, "keepalived ignores an address of the instance's other family");
        return None;
    }
    notes.translated(entry.directive);
    let mut options = entry.words.words_from(1).iter().map(String::as_str);
    while let Some(option) = options.next() {
        match option {
            "dev" => devices.add(&address, options.next().unwrap_or_default(), entry.directive, router),
            "label" => {
                options.next();
                notes.different(entry.directive, "the address has no label, so `ifconfig` does not list it");
            }
            "brd" | "broadcast" | "scope" | "preferred_lft" => drop(options.next()),
            "nodad" | "-nodad" | "home" | "mngtmpaddr" | "autojoin" => {}
            "no_track" | "use_vmac" | "noprefixroute" => {
                notes.different(entry.directive, format!("the address is added without `{option}`"));
            }
            _ => notes.lost(entry.directive, format!("`{option}` after the address is left out")),
        }
    }
    if is_advertised { &mut router.addresses } else { &mut router.unadvertised }.push(address);
    Some(if network.prefix_len() == network.max_prefix_len() {
        address.to_string()
    } else {
        network.to_string()
    })
}

/// Parses a line in the syntax of `ip route`. The error is the first word without a translation.
fn route<'e>(entry: &'e Statement, router: &Router, devices: &mut Devices) -> Result<Value, &'e str> {
    let (mut to, mut device, mut is_ipv6, mut pairs) = (None, None, false, Vec::<(&str, Value)>::new());
    let mut words = entry.words.words_from(0).iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word {
            "via" | "gw" | "src" => {
                let address =
                    words.find(|it| !it.starts_with("inet")).and_then(parsed::<IpAddr>).ok_or(word)?;
                is_ipv6 = address.is_ipv6();
                pairs.push((if word == "src" { "source" } else { "via" }, address.into()));
            }
            "metric" | "priority" | "preference" | "table" => match words.next() {
                Some("main") if word == "table" => {}
                number => {
                    let number = number.and_then(parsed::<u32>).ok_or(word)?;
                    pairs.push((if word == "table" { "table" } else { "metric" }, number.into()));
                }
            },
            "dev" | "oif" => device = words.next(),
            "scope" | "protocol" | "proto" => drop(words.next()),
            "to" | "unicast" | "inet" | "no_track" => {}
            "inet6" => is_ipv6 = true,
            _ if to.is_none() && (word.starts_with("default") || network(word).is_some()) => to = Some(word),
            _ => return Err(word),
        }
    }
    let to = match to.ok_or(entry.keyword())? {
        "default" if !is_ipv6 => "0.0.0.0/0".to_owned(),
        "default" | "default6" => "::/0".to_owned(),
        to => network(to).ok_or(to)?.trunc().to_string(),
    };
    if let Some(device) = device {
        devices.add(&to, device, entry.directive, router);
    }
    pairs.insert(0, ("to", to.into()));
    Ok(Value::map(pairs))
}

/// Adds the `track_interface` of an instance, or of its sync group, to the router.
pub(super) fn track_interfaces(owner: &Statement, router: &mut Router, notes: &mut Notes) {
    let (mut names, mut sources) = match router.local.remove("track_interfaces") {
        Some(Item::Value(Value::List(names), sources)) => (names, sources),
        _ => Default::default(),
    };
    for entry in owner.entries("track_interface", notes) {
        if track(entry, router, &mut names, notes) {
            sources.push(entry.directive);
        }
    }
    if !names.is_empty() {
        router.local.set("track_interfaces", names, sources);
    }
}

fn track(entry: &Statement, router: &Router, names: &mut Vec<Value>, notes: &mut Notes) -> bool {
    let name = Value::from(entry.keyword());
    if entry.keyword() == router.interface.value || names.contains(&name) {
        notes.not_needed(entry.directive, "the interface is tracked anyway");
        return false;
    }
    if entry.words.has("reverse") {
        notes.lost(entry.directive, "an interface cannot be tracked in reverse, so it is not tracked");
        return false;
    }
    entry.words.ignore(&["noreverse"]);
    if entry.words.value("weight").is_some_and(|weight| weight != "0") {
        notes.different(
            entry.directive,
            "a node gives the address up when this link is down, whatever the weight, and even if no other node can hold it",
        );
    }
    notes.translated(entry.directive);
    names.push(name);
    true
}

//! Translates `allow`, `deny` and `set_real_ip_from`, and finds the restrictions that have no translation.

use std::path::Path;

use super::scope::Scope;
use super::tree::Statement;
use super::{catalog, tls, values};
use crate::context::Context;
use crate::draft::{Table, Value};
use crate::report::{Directive, Notes};

/// Longer lists become an `[[acl]]`, which several rules can share.
const INLINE_NETWORKS_MAX: usize = 4;
const ALL_NETWORKS: [&str; 2] = ["0.0.0.0/0", "::/0"];

/// How the hashes begin that Cygnet can verify.
const HASHES: [&str; 6] = ["$2a$", "$2b$", "$2y$", "$5$", "$6$", "$apr1$"];

/// The `allow` and `deny` directives that hold in a scope.
#[derive(Debug)]
pub(super) struct Access {
    /// Networks, each with whether it is permitted. The last one differs from `permits_others`.
    entries: Vec<(bool, String)>,
    permits_others: bool,
    pub(super) sources: Vec<Directive>,
}

/// The clients that have access, in the terms of a rule's `clients`.
pub(super) enum Permitted {
    All,
    None,
    Only(Vec<String>),
    AllBut(Vec<String>),
}

impl Access {
    /// `permits_others` decides on the clients that no directive matches.
    pub(super) fn of(scope: &Scope<'_>, mut permits_others: bool, context: &mut Context) -> Self {
        let (mut entries, mut sources) = (Vec::new(), Vec::new());
        for statement in scope.all(&["allow", "deny"]) {
            let permits = statement.name == "allow";
            sources.push(statement.directive);
            context.notes.translated(statement.directive);
            match values::network(statement.arg(0)) {
                Some(network) => entries.push((permits, network)),
                None if statement.arg(0) == "all" => {
                    permits_others = permits;
                    break;
                }
                None if permits => context.notes.lost(statement.directive, "only addresses can be allowed"),
                None => {
                    context.notes.closed(statement.directive, "only addresses can be denied, so all are");
                    permits_others = false;
                    break;
                }
            }
        }
        while entries.pop_if(|(permits, _)| *permits == permits_others).is_some() {}
        Self { entries, permits_others, sources }
    }

    /// Denies the proxies in front whose clients nginx knows from an HTTP header, and Cygnet does not. Were a proxy judged by its
    /// own address, all its clients could pass.
    pub(super) fn deny_proxies(mut self, scope: &Scope<'_>, notes: &mut Notes) -> Self {
        if self.entries.is_empty()
            || scope.get("real_ip_header").is_some_and(|it| it.arg(0) == "proxy_protocol")
        {
            return self;
        }
        let proxies = scope.all(&["set_real_ip_from"]);
        for proxy in &proxies {
            let message = "Cygnet cannot see the clients behind this proxy, so `allow` and `deny` keep them all out; `X-Forwarded-For` needs `real_ip_recursive on`";
            notes.closed(proxy.directive, message);
        }
        let networks = proxies.iter().filter_map(|proxy| values::network(proxy.arg(0)));
        self.entries.splice(0..0, networks.map(|network| (false, network)));
        self
    }

    pub(super) fn permitted(&self, context: &mut Context) -> Permitted {
        let networks = || self.entries.iter().map(|(_, network)| network.clone()).collect();
        let is_mixed = self.entries.iter().any(|(permits, _)| *permits == self.permits_others);
        match (self.entries.len(), self.permits_others) {
            (0, true) => Permitted::All,
            (0, false) => Permitted::None,
            (count, _) if is_mixed || count > INLINE_NETWORKS_MAX => {
                Permitted::Only(self.list(context).into_iter().collect())
            }
            (_, true) => Permitted::AllBut(networks()),
            (_, false) => Permitted::Only(networks()),
        }
    }

    /// The name of an `[[acl]]` with the same effect; `None` if all clients are permitted.
    pub(super) fn list(&self, context: &mut Context) -> Option<String> {
        let entry = |(permits, network): &(bool, String)| {
            format!("{} {network}", if *permits { "permit" } else { "deny" })
        };
        let entries = match (self.entries.is_empty(), self.permits_others) {
            (true, true) => return None,
            (true, false) => ALL_NETWORKS.map(|network| format!("deny {network}")).to_vec(),
            (false, _) => self.entries.iter().map(entry).collect(),
        };
        Some(add_list("clients", entries, &self.sources, context))
    }
}

/// Sets `accept_proxy` for a `listen` with `proxy_protocol`.
pub(super) fn accept_proxy(service: &mut Table, listen: Directive, scope: &Scope<'_>, context: &mut Context) {
    let trusted = scope.all(&["set_real_ip_from"]);
    let mut networks: Vec<_> = trusted.iter().filter_map(|proxy| values::network(proxy.arg(0))).collect();
    let (mut allowed, mut denies) = (Vec::new(), false);
    let mut visit = |statement: &Statement| {
        denies |= statement.name == "deny";
        allowed.extend(values::network(statement.arg(0)).filter(|_| statement.name == "allow"));
    };
    scope.own().walk(&mut visit);
    scope.all(&["allow", "deny"]).into_iter().for_each(visit);
    if networks.is_empty() && denies {
        // nginx judged the sender's address. Any sender could pass by naming an allowed client in its header.
        let message =
            "`allow` and `deny` judge the address in the PROXY header, and only allowed hosts may send one";
        context.notes.lost(listen, message);
        allowed.sort();
        allowed.dedup();
        networks = if allowed.is_empty() { vec!["127.0.0.1".to_owned()] } else { allowed };
    } else if networks.is_empty() {
        let message =
            "the address in the PROXY header of any sender counts as the client's; narrow `accept_proxy`";
        context.notes.different(listen, message);
        networks = ALL_NETWORKS.map(str::to_owned).to_vec();
    } else {
        let message =
            "hosts outside `set_real_ip_from` are served without a PROXY header, and refused with one";
        context.notes.different(listen, message);
    }
    let header = scope.get("real_ip_header").filter(|header| header.arg(0) == "proxy_protocol");
    let sources: Vec<_> = trusted.into_iter().chain(header).map(|statement| statement.directive).collect();
    sources.iter().for_each(|source| context.notes.translated(*source));
    let entries = networks.iter().map(|network| format!("permit {network}")).collect();
    service.set("accept_proxy", add_list("proxies", entries, &sources, context), [listen]);
}

/// Adds an `[[acl]]` unless an equal one exists, and returns its name.
fn add_list(name: &str, entries: Vec<String>, sources: &[Directive], context: &mut Context) -> String {
    let (draft, entries) = (&mut context.draft, Value::list(entries));
    let equal = draft.cluster.tables("acl").iter().find(|list| list.get("entries") == Some(&entries));
    if let Some(name) = equal.and_then(|list| list.get("name")?.as_str()) {
        return name.to_owned();
    }
    let (name, mut list) = (draft.acl_names.unique(name), Table::new(sources.iter().copied()));
    list.set("name", &name, None).set("entries", entries, None);
    draft.cluster.push("acl", list);
    name
}

/// The directives in a scope that restrict access in a way that Cygnet cannot.
pub(super) fn lost_restrictions<'a>(scope: &Scope<'a>) -> Vec<&'a Statement> {
    let inherited = catalog::RESTRICTIONS.iter().filter_map(|name| scope.enabled(name));
    let unverified = scope.get("ssl_verify_client").filter(|verify| verify.arg(0) == "optional_no_ca");
    let commands = scope.all(&["ssl_conf_command"]).into_iter().filter(|it| tls::is_lost_restriction(it));
    // Only the includes whose file or directory is missing are still in the tree.
    inherited
        .chain(unverified)
        .chain(commands)
        .chain(scope.blocks().flat_map(|block| block.named("include")))
        .collect()
}

/// Reports the first line of a password file that Cygnet would refuse, if the file is on this machine.
pub(super) fn check_passwords(path: &str, source: Directive, context: &mut Context) {
    note_if_missing(path, source, context);
    let resolved = context.files.resolve(path, Path::new(""));
    let Ok(bytes) = context.files.read_bytes(&resolved) else { return };
    let text = match cygnet_config::text_of(&bytes) {
        Ok(text) => text,
        Err(error) => {
            let message = format!("{path}: {error}, so Cygnet refuses the whole file; save it as UTF-8");
            return context.notes.broken(source, message);
        }
    };
    let is_refused = |line: &str| {
        let hash = line.split(':').nth(1).unwrap_or_default();
        !line.is_empty() && !line.starts_with('#') && !HASHES.iter().any(|start| hash.starts_with(start))
    };
    if let Some(index) = text.lines().map(str::trim).position(is_refused) {
        let line = index + 1;
        let message = format!(
            "line {line} of {path} has no hash in bcrypt, SHA-crypt or apr1, so Cygnet refuses the whole file; renew such lines with `htpasswd -B`"
        );
        context.notes.broken(source, message);
    }
}

/// Reports a file or directory that this machine lacks, and returns whether it does. The nodes may have it all the same.
pub(super) fn note_if_missing(path: &str, source: Directive, context: &mut Context) -> bool {
    let is_missing = !context.files.resolve(path, Path::new("")).exists();
    if is_missing {
        let how = format!(
            "{path} does not exist here; unlike nginx, Cygnet refuses the configuration until you create it on each node"
        );
        context.notes.different(source, how);
    }
    is_missing
}

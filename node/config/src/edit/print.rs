//! Prints a model as a cluster file, leaving out default values.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use cygnet_base::vip::auth::{AuthMode, Freshness};

use crate::keys::{
    ACME, CHECK, CONDITIONS, DNS, DSR, HOOK, HTTP, Key, LOCAL_CHECK, PAGE, POLICY, ROUTE, RULE, SERVER,
    SERVER_TLS, SERVICE, SITE, TLS, VIP, Words, default_check, default_dsr, default_http, default_server,
    default_service, default_tls, default_vip,
};
use crate::model::{
    Acl, Authority, Check, CheckKind, ClusterConfig, Conditions, DataPath, Dns, Hook, KeySource, LocalCheck,
    Page, Policy, Route, Rule, SendExpect, Server, Service, Site, TlsConnect, Transport, Vip, VipAuth,
    VipKey,
};
use crate::values::hex::written;
use crate::values::inline_acl;

/// Prints a cluster file that parses to an equal model. There are two exceptions that no file can express: Pen's selection rules
/// become round robin, and a weight of 0 is omitted. The `servers` of a rule are printed as the service that they stand for.
#[must_use]
pub fn to_toml(config: &ClusterConfig) -> String {
    let mut out = Toml(String::new());
    config.vips.iter().for_each(|vip| out.vip(vip));
    inline_acl::declared(config).into_iter().for_each(|acl| out.acl(acl));
    if config.dns != Dns::default() {
        out.keys("[dns]", DNS, &config.dns, &Dns::default());
    }
    config.services.iter().for_each(|service| out.service(service));
    config.hooks.iter().for_each(|hook| out.hook(hook));
    for authority in &config.acme {
        out.keys("[[acme]]", ACME, authority, &Authority::default());
        out.server_tls("[acme.tls]", authority.tls.as_ref());
    }
    if let Some(page) = &config.page {
        out.keys("[page]", PAGE, page, &Page::default());
        match &page.tls {
            Some(tls) => out.keys("[page.tls]", TLS, tls, &default_tls(tls)),
            None => out.key("tls", false),
        }
    }
    out.0
}

/// A string in TOML's quotes.
fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

fn list<'t>(texts: impl IntoIterator<Item = &'t String>) -> String {
    let texts: Vec<String> = texts.into_iter().map(|text| quoted(text)).collect();
    format!("[{}]", texts.join(", "))
}

fn time(duration: Duration) -> String {
    quoted(&humantime::format_duration(duration).to_string())
}

fn path(path: &Path) -> String {
    quoted(&path.display().to_string())
}

struct Toml(String);

impl Toml {
    fn head(&mut self, head: &str) {
        let gap = if self.0.is_empty() { "" } else { "\n" };
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "{gap}{head}");
    }

    fn key(&mut self, key: &str, value: impl std::fmt::Display) {
        let _ = writeln!(self.0, "{key} = {value}");
    }

    fn vip(&mut self, vip: &Vip) {
        self.keys("[[vip]]", VIP, vip, &default_vip());
        if let Some(auth) = &vip.auth {
            self.auth(auth, vip.interval);
        }
        if let Some(local) = &vip.check {
            let default = LocalCheck::new(Check::new(CheckKind::Tcp(SendExpect::default())));
            self.keys("[vip.check]", LOCAL_CHECK, local, &default);
            self.check(
                &local.check,
                &default_check(&local.check, (Transport::Tcp, DataPath::Proxy)),
                "[vip.check.tls]",
            );
        }
    }

    fn auth(&mut self, auth: &VipAuth, interval: Duration) {
        self.head("[vip.auth]");
        if auth.mode != AuthMode::default() {
            self.key("mode", quoted(auth.mode.word()));
        }
        match auth.freshness {
            Freshness::Monotonic => self.key("anti_replay", quoted("monotonic")),
            default if default == Freshness::usual(interval) => {}
            Freshness::Time { window_s } => {
                self.key("time_window", time(Duration::from_secs(window_s.into())));
            }
        }
        self.key("send", auth.send);
        let key = |VipKey { id, source }: &VipKey| match source {
            KeySource::File(file) => format!("    {{ id = {id}, file = {} }},\n", path(file)),
            KeySource::Inline(secret) => {
                format!("    {{ id = {id}, key = {} }},\n", quoted(&written(secret.secret())))
            }
        };
        self.key("keys", format_args!("[\n{}]", auth.keys.iter().map(key).collect::<String>()));
    }

    fn acl(&mut self, acl: &Acl) {
        self.head("[[acl]]");
        self.key("name", quoted(&acl.name));
        let entries: Vec<String> = acl.entries.iter().map(ToString::to_string).collect();
        match entries.as_slice() {
            [one] => self.key("entries", list([one])),
            many => {
                let lines: String = many.iter().map(|entry| format!("    {},\n", quoted(entry))).collect();
                self.key("entries", format_args!("[\n{lines}]"));
            }
        }
    }

    fn service(&mut self, service: &Service) {
        let table = service.table();
        self.keys(&format!("[[{table}]]"), SERVICE, service, &default_service(service));
        if let Some(site) = &service.site {
            self.values(SITE, site, &Site::default());
            if service.tls.is_none() && !site.refuses_tls {
                self.key("tls", false);
            } else if service.tls.is_some() && site.redirect_listen.is_empty() {
                self.key("redirect_listen", "[]");
            }
        }
        if let Some(check) = &service.check {
            self.head(&format!("[{table}.check]"));
            let default = default_check(check, (service.transport, service.data_path()));
            self.check(check, &default, &format!("[{table}.check.tls]"));
        }
        if let Some(direct) = &service.dsr {
            self.keys("[service.dsr]", DSR, direct, &default_dsr());
        }
        if let Some(http) = &service.http
            && !service.refuses_tls()
        {
            self.keys(&format!("[{table}.http]"), HTTP, http, &default_http(service));
        }
        if let Some(tls) = &service.tls {
            self.keys(&format!("[{table}.tls]"), TLS, tls, &default_tls(tls));
        }
        for rule in &service.rules {
            self.keys(&format!("[[{table}.rule]]"), CONDITIONS, &rule.when, &Conditions::default());
            self.values(RULE, rule, &Rule::default());
        }
        for policy in &service.policies {
            self.keys(&format!("[[{table}.policy]]"), CONDITIONS, &policy.when, &Conditions::default());
            self.values(POLICY, policy, &Policy::default());
        }
        for route in &service.routes {
            self.keys("[[service.route]]", ROUTE, route, &Route::default());
        }
        for server in &service.servers {
            self.server(&format!("[[{table}.server]]"), &format!("[{table}.server.tls]"), server);
        }
        for (key, special_server) in [("emergency", &service.emergency), ("abuse", &service.abuse)] {
            if let Some(server) = special_server {
                self.server(&format!("[{table}.{key}]"), &format!("[{table}.{key}.tls]"), server);
            }
        }
    }

    /// Prints the common keys of a check. The caller has printed the table's header.
    fn check(&mut self, check: &Check, default: &Check, tls_head: &str) {
        if check.command().is_none() {
            self.key("type", quoted(check.kind.word()));
        }
        self.values(CHECK, check, default);
        self.server_tls(tls_head, check.tls.as_ref());
    }

    fn hook(&mut self, hook: &Hook) {
        self.keys("[[hook]]", HOOK, hook, &Hook::new(""));
        self.server_tls("[hook.tls]", hook.tls.as_ref());
    }

    fn server(&mut self, head: &str, tls_head: &str, server: &Server) {
        self.keys(head, SERVER, server, &default_server());
        self.server_tls(tls_head, server.tls.as_deref());
    }

    fn server_tls(&mut self, head: &str, tls: Option<&TlsConnect>) {
        if let Some(tls) = tls {
            self.keys(head, SERVER_TLS, tls, &TlsConnect::default());
        }
    }

    fn keys<M>(&mut self, head: &str, keys: &[Key<M>], model: &M, default: &M) {
        self.head(head);
        self.values(keys, model, default);
    }

    /// Prints the keys whose values differ from those in `default`.
    fn values<M>(&mut self, keys: &[Key<M>], model: &M, default: &M) {
        for key in keys.iter().filter(|key| key.table.is_none()) {
            let Some(value) = (key.show)(model) else { continue };
            let is_usual = (key.show)(default).as_ref() == Some(&value)
                || key.default.is_some_and(|default| default == format!("`{value}`"));
            if !is_usual || key.required.is_some() {
                self.key(key.name, value);
            }
        }
    }
}

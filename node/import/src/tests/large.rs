//! Files with more hosts than one service can have rules for.

use cygnet_config::model::{ClusterConfig, Service};

use super::import_texts;
use crate::context::Context;
use crate::output::render::Itemized;
use crate::{File, ImportResult, Severity, Table};

const HOSTS: usize = 300;

fn lines(line: impl Fn(usize) -> String) -> String {
    (0..HOSTS).map(line).collect::<Vec<_>>().join("\n") + "\n"
}

fn parsed(outcome: ImportResult) -> (ImportResult, ClusterConfig) {
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster)
}

/// Imports a frontend with these lines, and the backends `b0` to `b299` and `rest`. `b7` has further lines.
fn haproxy(frontend: &str, of_seventh: &str) -> (ImportResult, ClusterConfig) {
    let further = |n| if n == 7 { of_seventh } else { "" };
    let backends = lines(|n| format!("backend b{n}\n server a 10.0.0.1:{}\n{}", n + 1, further(n)));
    let text = format!(
        "defaults\n mode http\nfrontend f\n bind :80\n{frontend}{backends}backend rest\n server a 10.0.0.2:80\n"
    );
    parsed(import_texts(&[("haproxy.cfg", &text)]).unwrap())
}

fn routes() -> String {
    lines(|n| format!(" use_backend b{n} if {{ hdr(host) -i s{n}.test }}"))
}

fn site<'c>(cluster: &'c ClusterConfig, name: &str) -> &'c Service {
    let has_name =
        |it: &&Service| it.site.as_ref().is_some_and(|site| site.names.iter().any(|it| it == name));
    cluster.services.iter().find(has_name).unwrap()
}

fn statuses(service: &Service) -> Vec<Option<u16>> {
    service.rules.iter().map(|rule| rule.respond).collect()
}

fn directives(outcome: &ImportResult, severity: Severity) -> Vec<&str> {
    outcome.notes.iter().filter(|note| note.severity == severity).map(|note| &*note.directive).collect()
}

#[test]
fn the_hosts_of_a_backend_become_a_site_and_the_default_backend_gets_the_others() {
    let acls = lines(|n| format!(" acl h{n} hdr(host) -i s{n}.test\n use_backend b{n} if h{n}"));
    let (outcome, cluster) = haproxy(
        &format!("{acls} use_backend b7 if {{ hdr(host) -i www.test }}\n default_backend rest\n"),
        "",
    );
    let seventh = site(&cluster, "www.test");
    assert_eq!((cluster.services.len(), &*seventh.name, seventh.rules.len()), (HOSTS + 1, "s7.test", 0));
    assert_eq!(seventh.servers[0].address.to_string(), "10.0.0.1:8");
    assert_eq!(directives(&outcome, Severity::Broken), [""; 0]);
    assert_eq!(site(&cluster, "*").servers[0].address.to_string(), "10.0.0.2:80");
}

#[test]
fn a_site_keeps_the_refusals_of_its_frontend_and_backend() {
    let refusals =
        " http-request deny deny_status 410 if { hdr(host) -i s5.test }\n http-request deny if METH_POST\n";
    let (_, cluster) =
        haproxy(&format!("{refusals}{}", routes()), " http-request deny deny_status 404 if METH_PUT");
    // HAProxy sends status 503 for another spelling of the host, such as one with a port.
    assert_eq!(statuses(site(&cluster, "s6.test")), [Some(403), None, Some(503)]);
    assert_eq!(statuses(site(&cluster, "s7.test")), [Some(403), Some(404), None, Some(503)]);
    assert_eq!(statuses(site(&cluster, "s5.test")), [Some(410), Some(403), Some(503)]);
}

#[test]
fn a_lost_gate_of_a_backend_closes_only_its_site() {
    let (_, cluster) = haproxy(&routes(), " filter lua.guard");
    let closed = cluster.services.iter().filter(|it| it.clients.is_some()).map(|it| &*it.name);
    assert_eq!(closed.collect::<Vec<_>>(), ["s7.test"]);
}

#[test]
fn the_headers_of_a_sites_backend_do_not_reach_the_default_backend() {
    let frontend = lines(|n| format!(" use_backend b{n} if {{ hdr(host) -i s{n}.test }} METH_GET"));
    let (outcome, _) =
        haproxy(&format!("{frontend} default_backend rest\n"), " http-request set-header X-Own 1");
    let mut tables = outcome.text("cluster.toml").unwrap().split("\n\n");
    assert!(tables.find(|table| table.contains("X-Own")).unwrap().starts_with("[[site.rule]]"));
}

#[test]
fn the_servers_of_nginx_become_sites_without_certificates_too() {
    let servers = lines(|n| {
        format!("server {{ server_name s{n}.test; location / {{ proxy_pass http://10.0.0.1:{}; }} }}", n + 1)
    });
    let (outcome, cluster) =
        parsed(import_texts(&[("nginx.conf", &format!("http {{\n{servers}}}\n"))]).unwrap());
    assert_eq!(site(&cluster, "s299.test").servers[0].address.to_string(), "10.0.0.1:300");
    assert_eq!((cluster.services.len(), directives(&outcome, Severity::Broken)), (HOSTS, vec![]));
}

/// A draft with this many sites, each changed by its own directive.
fn draft(count: usize, change: impl Fn(&mut Table, crate::Directive)) -> Context {
    let (mut context, file) = (Context::new("/".as_ref()), File::decode("f", b"").unwrap());
    for line in 1..=count {
        let mut site = Table::default();
        site.set("names", vec![format!("s{line}.test")], None).set("tls", false, None);
        site.set("listen", vec!["192.0.2.1:80"], None).set("servers", vec!["10.0.0.1:80"], None);
        change(&mut site, context.notes.directive(&file.at(line), "culprit"));
        context.draft.cluster.push("site", site);
    }
    context
}

#[test]
fn a_fault_that_thousands_of_sites_share_is_pruned() {
    let context = draft(3500, |site, culprit| _ = site.set("sticky", "soon", [culprit]));
    let (outcome, cluster) = parsed(crate::finish::finish(context, Vec::new()).unwrap());
    assert_eq!((cluster.services.len(), directives(&outcome, Severity::Lost).len()), (3500, 3500));
}

#[test]
fn too_many_servers_are_refused() {
    let context = draft(101, |site, _| _ = site.set("servers", vec!["10.0.0.1:80"; 1000], None));
    let error = crate::finish::finish(context, Vec::new()).unwrap_err();
    assert_eq!(error.what, "the files need 101000 servers, and a cluster has at most 100000");
}

#[test]
fn the_compact_form_says_the_same() {
    let mut context =
        draft(2, |site, _| _ = site.push("rule", crate::protection::refusal(&Table::default())));
    let mut defaults = Table::default();
    defaults.set_table("service", Table::default().set("blacklist", "7s", None).clone());
    context.draft.cluster.set_table("defaults", defaults);
    let [full, compact] = [Itemized::of, Itemized::compact].map(|form| form(&context.draft.cluster).text);
    assert!(compact.len() < full.len());
    let [full, compact] = [full, compact].map(|text| cygnet_config::parse_cluster(&text, "").unwrap());
    assert_eq!(compact, full);
}

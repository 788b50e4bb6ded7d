//! Whatever the parser refuses becomes a note, and takes no more with it than it must.

use std::path::Path;

use cygnet_config::model::{ClusterConfig, Rule};

use crate::context::Context;
use crate::{Disposition, ImportResult, Severity, Table, Value};

/// Imports two services, of which `change` spoils the first.
fn import(change: impl FnOnce(&mut Table, crate::Directive)) -> ImportResult {
    let mut context = Context::new(Path::new("/"));
    let file = crate::File::decode("f", b"").unwrap();
    for (line, name) in [(1, "first"), (2, "second")] {
        let mut service = Table::new([context.notes.directive(&file.at(line), name)]);
        service.set("name", name, None).set("listen", vec![format!("192.0.2.1:{line}")], None);
        service.set("servers", vec!["10.0.0.1:80"], None);
        context.draft.cluster.push("service", service);
    }
    let culprit = context.notes.directive(&file.at(3), "culprit");
    change(&mut context.draft.cluster.tables_mut("service")[0], culprit);
    let outcome = crate::finish::finish(context, Vec::new()).unwrap();
    cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    outcome
}

fn lost(outcome: &ImportResult) -> Vec<&str> {
    outcome.notes_with(Disposition::Lost).map(|note| note.directive.as_str()).collect()
}

#[test]
fn a_refused_key_or_list_entry_goes_alone() {
    let outcome = import(|service, culprit| _ = service.set("sticky", "soon", [culprit]));
    assert_eq!((outcome.services, lost(&outcome)), (2, vec!["culprit"]));
    let outcome =
        import(|service, culprit| _ = service.set("servers", vec!["no port", "10.0.0.2:80"], [culprit]));
    assert_eq!((outcome.services, lost(&outcome)), (2, vec!["culprit"]));
    assert!(outcome.text("cluster.toml").unwrap().contains("[\"10.0.0.2:80\"]"));
}

#[test]
fn a_service_is_left_out_rather_than_left_open() {
    let outcome = import(|service, culprit| _ = service.set("clients", "undefined", [culprit]));
    assert_eq!((outcome.services, lost(&outcome)), (1, vec!["first", "culprit"]));
    for key in ["basic_auth", "a_key_of_the_future"] {
        let outcome = import(|service, culprit| _ = http(service).set(key, 7, [culprit]));
        assert_eq!((outcome.services, lost(&outcome)), (1, vec!["first", "culprit"]), "{key}");
    }
}

fn http(service: &mut Table) -> &mut Table {
    service.set_table("http", Table::default()).table_mut("http").unwrap().set("balance", "request", None)
}

fn model(outcome: &ImportResult) -> ClusterConfig {
    cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap()
}

#[test]
fn a_policy_that_cannot_stay_denies_its_requests_unless_it_only_edits_responses() {
    for (key, denials) in [("basic_auth", 1), ("response_headers", 0)] {
        let outcome = import(|service, culprit| {
            http(service);
            let mut policy = Table::new([culprit]);
            policy.set("path", "/a", None).set(key, 7, None);
            service.add_policy(policy);
        });
        let policies = model(&outcome).services.remove(0).policies;
        assert_eq!((policies.len(), lost(&outcome)), (denials, vec!["culprit"]), "{key}");
        assert!(policies.iter().all(|policy| policy.deny && policy.when.has_path()));
    }
}

#[test]
fn a_rule_that_cannot_stay_refuses_its_requests() {
    for (key, value, paths) in [("redirect", "no URL", 1), ("service", "missing", 1), ("path", "no path", 0)]
    {
        let outcome = import(|service, culprit| {
            let (mut rule, mut later) = (Table::new([culprit]), Table::default());
            rule.set("path", "/a", None).set(key, value, None);
            later.set("path", "/a/b", None).set("respond", 200, None).set("text", "a", None);
            http(service);
            service.push("rule", rule).push("rule", later);
        });
        let [Rule { when, respond: Some(403), .. }] = &model(&outcome).services[0].rules[..] else {
            panic!("{key}: {:?}", outcome.text("cluster.toml"));
        };
        assert_eq!(when.path.len(), paths, "{key}");
        assert!(outcome.notes.iter().any(|note| note.severity == Severity::Broken), "{key}");
    }
}

#[test]
fn a_route_to_a_service_that_is_left_out_refuses_its_clients() {
    let outcome = import(|service, culprit| {
        let mut route = Table::new([culprit]);
        route.set("names", vec!["a.example"], None).set("service", "missing", None);
        service.push("route", route);
    });
    let services = model(&outcome).services;
    assert_eq!((&*services[0].routes[0].service, services[2].servers.len()), ("nobody", 0));
}

#[test]
fn a_refused_header_is_removed_and_the_others_stay() {
    let outcome = import(|service, culprit| {
        let edits =
            Value::map([("X-Env", Value::from("a\nb")), ("X-User", false.into()), ("X-A", "1".into())]);
        http(service).set("request_headers", edits, [culprit]);
    });
    let text = outcome.text("cluster.toml").unwrap();
    assert!(text.contains(r#"{ X-Env = false, X-User = false, X-A = "1" }"#), "{text}");
    assert_eq!(lost(&outcome), ["culprit"]);
}

#[test]
fn a_refused_secret_stays_out_of_the_notes() {
    let outcome =
        import(|service, culprit| _ = service.set("sticky", Value::Secret("hunter2".into()), [culprit]));
    assert_eq!(lost(&outcome), ["culprit"]);
    assert!(!format!("{:?}", outcome.notes).contains("hunter2"));
}

#[test]
fn a_directive_without_a_verdict_is_lost() {
    assert_eq!(lost(&import(|_, _| {})), ["culprit"]);
}

#[test]
fn repeated_settings_move_to_the_defaults_unless_another_service_would_inherit_them() {
    let mut cluster = Table::default();
    for port in 1..=6 {
        let mut service = Table::default();
        service.set("name", format!("s{port}"), None).set("listen", vec![format!("192.0.2.1:{port}")], None);
        service.set("servers", vec!["10.0.0.1:80"], None).set("blacklist", "1s", None);
        if port > 1 {
            service.set("idle_timeout", "5s", None);
        }
        cluster.push("service", service);
    }
    crate::output::defaults::extract(&mut cluster);
    let text = crate::output::render::readable(&cluster, &crate::Notes::default());
    assert!(text.starts_with("[defaults.service]\nblacklist = \"1s\"\n\n[[service]]"), "{text}");
    assert_eq!((text.matches("blacklist").count(), text.matches("idle_timeout").count()), (1, 5));
}

//! Whatever the parser refuses becomes a note, and takes no more with it than it must.

use std::path::Path;

use crate::{Context, Outcome, Table, Value, Verdict};

/// Imports two services, of which `change` spoils the first.
fn import(change: impl FnOnce(&mut Table, crate::Directive)) -> Outcome {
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

fn lost(outcome: &Outcome) -> Vec<&str> {
    outcome.notes_with(Verdict::Lost).map(|note| note.directive.as_str()).collect()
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
    let outcome = import(|service, culprit| {
        let mut rule = Table { protects: true, ..Table::new([culprit]) };
        rule.set("no_such_key", true, None);
        service.set_table("http", Table::default()).push("rule", rule);
    });
    assert_eq!((outcome.services, lost(&outcome)), (1, vec!["first", "culprit"]));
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
    crate::defaults::extract(&mut cluster);
    let text = crate::render::readable(&cluster, &crate::Notes::default());
    assert!(text.starts_with("[defaults.service]\nblacklist = \"1s\"\n\n[[service]]"), "{text}");
    assert_eq!((text.matches("blacklist").count(), text.matches("idle_timeout").count()), (1, 5));
}

//! The reference of the keys and of the conditions. Those of the commands and the metrics are tested beside their source.

use cygnet_base::events::{ConditionKind, Severity};

use super::generated::assert_current;
use crate::tidy::root;

#[test]
fn the_key_reference_is_current() {
    for entry in root().join("docs/reference/keys").read_dir().unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".md") && name != "README.md" {
            assert_current(&format!("reference/keys/{name}"), |part| {
                cygnet_config::key_reference(part).expect(part)
            });
        }
    }
}

#[test]
fn the_condition_reference_is_current() {
    assert_current("reference/conditions.md", |part| match part {
        "alerts" => conditions(Some(Severity::Alert)),
        "warnings" => conditions(Some(Severity::Warning)),
        "unannounced" => conditions(None),
        _ => panic!("unknown part {part}"),
    });
    let page = std::fs::read_to_string(root().join("docs/reference/conditions.md")).unwrap();
    assert_eq!(page.matches("\n| `").count(), ConditionKind::ALL.len(), "a severity has no section");
}

fn conditions(severity: Option<Severity>) -> String {
    let mut table = String::from("| kind | verdict | meaning |\n|---|---|---|\n");
    for kind in ConditionKind::ALL.iter().filter(|kind| kind.severity() == severity) {
        table += &format!("| `{}` | {} | {} |\n", kind.word(), kind.verdicts(), kind.meaning());
    }
    table
}

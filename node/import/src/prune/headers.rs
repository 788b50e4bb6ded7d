//! Finds the entries of a table of header edits that the parser refuses, so that the others can stay.

use cygnet_config::parse_cluster;

use crate::draft::Value;
use crate::output::render::value_text;

fn is_valid(key: &str, name: &str, value: &Value) -> bool {
    let edit = value_text(&Value::map([(name, value.clone())]));
    let service = "[[service]]\nname = 'a'\nlisten = ['192.0.2.1:80']\nservers = ['192.0.2.2:80']\n";
    parse_cluster(&format!("{service}http = {{ balance = 'request', {key} = {edit} }}"), "").is_ok()
}

/// Returns the names of the invalid edits. A request header whose value is invalid is removed, so that no client can forge it.
pub(super) fn mend(edits: &mut Vec<(String, Value)>, key: &str) -> Vec<String> {
    let mut invalid = Vec::new();
    edits.retain_mut(|(name, value)| {
        if is_valid(key, name, value) {
            return true;
        }
        invalid.push(name.clone());
        *value = false.into();
        key == "request_headers" && is_valid(key, name, value)
    });
    invalid
}

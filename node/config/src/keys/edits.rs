//! The values of `request_headers` and `response_headers`.

use toml::Value;
use toml::de::DeValue;

use super::Shape;
use crate::model::{Change, HeaderEdit};
use crate::text::problem::{Fault, wrong_type};
use crate::values::boolean;
use crate::values::http_values::{by_header, list, regex};
use crate::values::regexes::groups;
use crate::values::template::{replacement, template};

/// Maximum number of edits of one header in one table.
const EDITS_MAX: usize = 16;

/// The headers that delimit a message or control its connection.
const FRAMING: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

pub(super) const SHAPE: Shape = Shape::Map(&Shape::AnyOf(&[
    Shape::Text,
    Shape::Boolean,
    Shape::OneOrList(&Shape::Map(&Shape::AnyOf(&[Shape::Text, Shape::Boolean]))),
]));

pub(super) fn of_request(value: &DeValue<'_>) -> Result<Vec<HeaderEdit>, Fault> {
    let edits = by_header(value, |name, value| {
        if removes_upgrade(&name, value) {
            return Ok(vec![HeaderEdit { name, change: Change::Remove, errors: true }]);
        }
        of_header(&name, value)
    })?
    .concat();
    if edits.iter().any(|edit| !edit.errors) {
        return Err(Fault::new("`errors` has no effect on a request", "remove it"));
    }
    Ok(edits)
}

pub(super) fn of_response(value: &DeValue<'_>) -> Result<Vec<HeaderEdit>, Fault> {
    Ok(by_header(value, |name, value| of_header(&name, value))?.concat())
}

/// The one edit of a framing header that is safe: without `Upgrade`, a request is an ordinary one.
fn removes_upgrade(name: &str, value: &DeValue<'_>) -> bool {
    name.eq_ignore_ascii_case("upgrade") && matches!(value, DeValue::Boolean(false))
}

fn of_header(name: &str, value: &DeValue<'_>) -> Result<Vec<HeaderEdit>, Fault> {
    let canonical = name.to_ascii_lowercase().replace('_', "-");
    if FRAMING.contains(&canonical.as_str()) {
        let what = format!("{name} delimits the message or controls its connection");
        return Err(Fault::new(what, "remove it: Cygnet sets this header itself"));
    }
    let only = |change| vec![HeaderEdit { name: name.to_owned(), change, errors: true }];
    let edits = match value {
        DeValue::Boolean(false) => only(Change::Remove),
        DeValue::Boolean(true) => only(Change::Keep),
        DeValue::String(_) => only(Change::Set(template(value)?)),
        DeValue::Table(_) | DeValue::Array(_) => list(value, EDITS_MAX, |table| of_table(name, table))?,
        _ => {
            let remedy = format!("write the value of {name} in quotes, or false to remove the header");
            return Err(wrong_type("a string or false", value, &remedy));
        }
    };
    if canonical == "host" && edits.iter().any(|edit| matches!(edit.change, Change::Remove | Change::Add(_)))
    {
        return Err(Fault::new("every request needs a Host header, and only one", "write its new value"));
    }
    Ok(edits)
}

fn of_table(name: &str, value: &DeValue<'_>) -> Result<HeaderEdit, Fault> {
    let remedy = "write { add = \"...\" }, { default = \"...\" }, { set = \"...\" } or { regex = '...', to = \"...\" }";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    if name.contains('*') {
        return Err(Fault::new(
            format!("{name} is a pattern"),
            "name one header, or write false to remove all that match",
        ));
    }
    let mut entries: Vec<(&str, &DeValue<'_>)> =
        table.iter().map(|(key, value)| (key.get_ref().as_ref(), value.get_ref())).collect();
    entries.retain(|(key, _)| *key != "errors");
    entries.sort_by_key(|(key, _)| *key);
    let change = match entries[..] {
        [("set", value)] => Change::Set(template(value)?),
        [("add", value)] => Change::Add(template(value)?),
        [("default", value)] => Change::Default(template(value)?),
        [("regex", pattern), ("to", to)] => {
            let (regex, to) = (regex(pattern)?, replacement(to)?);
            if usize::from(to.last_capture()) > groups(&regex) {
                let what = format!("the expression for {name} has no group {}", to.last_capture());
                return Err(Fault::new(what, "put that part of it in parentheses"));
            }
            Change::Replace { regex, to }
        }
        _ => return Err(Fault::new(format!("unknown edit of header {name}"), remedy)),
    };
    let errors = table.get("errors").map_or(Ok(true), |errors| boolean(errors.get_ref()))?;
    Ok(HeaderEdit { name: name.to_owned(), change, errors })
}

/// Replaces the inherited edits of the headers that `own` names.
pub(super) fn merge(edits: &mut Vec<HeaderEdit>, own: Vec<HeaderEdit>) {
    edits.retain(|inherited| !own.iter().any(|edit| edit.name.eq_ignore_ascii_case(&inherited.name)));
    edits.extend(own);
    edits.sort_by_key(|edit| edit.name.to_ascii_lowercase());
}

pub(super) fn show(edits: &[HeaderEdit]) -> Option<Value> {
    let entry = |edits: &[HeaderEdit]| {
        let value = match edits {
            [HeaderEdit { change: Change::Set(value), errors: true, .. }] => value.to_string().into(),
            [edit] => show_one(edit),
            _ => Value::Array(edits.iter().map(show_one).collect()),
        };
        (edits[0].name.clone(), value)
    };
    let table: toml::Table = edits.chunk_by(|one, other| one.name == other.name).map(entry).collect();
    (!table.is_empty()).then(|| table.into())
}

fn show_one(edit: &HeaderEdit) -> Value {
    let mut table = toml::Table::new();
    let (key, value) = match &edit.change {
        Change::Remove => return false.into(),
        Change::Keep => return true.into(),
        Change::Set(value) => ("set", value),
        Change::Add(value) => ("add", value),
        Change::Default(value) => ("default", value),
        Change::Replace { regex, to } => {
            table.insert("regex".to_owned(), regex.as_str().into());
            ("to", to)
        }
    };
    table.insert(key.to_owned(), value.to_string().into());
    if !edit.errors {
        table.insert("errors".to_owned(), false.into());
    }
    table.into()
}

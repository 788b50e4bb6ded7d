//! The value of `auth` in `[service.http]` and in rules.

use toml::Value;
use toml::de::DeValue;

use super::{Shape, Show};
use crate::model::{Auth, RuleAuth};
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::http_values::{HEADERS_MAX, VALUE_BYTES_MAX, list, token};
use crate::values::template::location;
use crate::values::{name, quoted, text_of};

pub(super) const SHAPE: Shape = Shape::Map(&Shape::TEXTS);

pub(super) fn of_service(value: &DeValue<'_>) -> Result<Auth, Fault> {
    let remedy = "write auth = { service = \"sso\", path = \"/oauth2/auth\" }";
    let mut auth = Auth::default();
    for (key, value) in value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))? {
        let value = value.get_ref();
        match key.get_ref().as_ref() {
            "service" => auth.service = name(value)?,
            "path" => auth.path = path(value)?,
            "headers" => auth.headers = list(value, HEADERS_MAX, token)?,
            "login" => auth.login = Some(location(value)?),
            other => {
                let what = format!("unknown key `{}`", shortened(other));
                return Err(Fault::new(what, "known here: service, path, headers, login"));
            }
        }
    }
    // The path has no default, because a start page responds with 200 to every client.
    if auth.service.is_empty() || auth.path.is_empty() {
        return Err(Fault::new("`service` or `path` is missing", remedy));
    }
    Ok(auth)
}

pub(super) fn of_rule(value: &DeValue<'_>) -> Result<RuleAuth, Fault> {
    if value.as_bool() == Some(false) { Ok(RuleAuth::Off) } else { of_service(value).map(RuleAuth::Own) }
}

fn path(value: &DeValue<'_>) -> Result<String, Fault> {
    let given = text_of(value, VALUE_BYTES_MAX, "\"/oauth2/auth\"")?;
    if !given.starts_with('/')
        || given.contains(|c: char| !c.is_ascii_graphic() || matches!(c, '#' | '{' | '}'))
    {
        let remedy = "write a path such as \"/oauth2/auth\", which may have a query, but no variables";
        return Err(Fault::new(format!("{} is not a path", quoted(&given)), remedy));
    }
    Ok(given)
}

impl Show for Auth {
    fn show(&self) -> Option<Value> {
        let entries = [
            ("service", self.service.show()),
            ("path", self.path.show()),
            ("headers", self.headers.show()),
            ("login", self.login.show()),
        ];
        Some(Value::Table(
            entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect(),
        ))
    }
}

impl Show for RuleAuth {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Off => false.show(),
            Self::Own(auth) => auth.show(),
        }
    }
}

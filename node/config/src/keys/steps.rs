//! The `steps` key of `[service.check]`: a sequence of send/expect exchanges.

use toml::Value;
use toml::de::DeValue;

use super::check::bytes;
use crate::hex::written;
use crate::model::Talk;
use crate::problem::Fault;
use crate::section::{shortened, wrong_type};

/// Maximum number of steps. A typical login and logout take five.
const STEPS_MAX: usize = 16;
const REMEDY: &str = "write a list such as [{ send = \"QUIT\\r\\n\", expect = \"221\" }]";

pub(super) fn steps(value: &DeValue<'_>) -> Result<Vec<Talk>, Fault> {
    let DeValue::Array(steps) = value else { return Err(wrong_type("a list", value, REMEDY)) };
    if steps.len() > STEPS_MAX {
        return Err(Fault::new(format!("{} steps, and {STEPS_MAX} is the limit", steps.len()), REMEDY));
    }
    steps.iter().map(|one| step(one.get_ref())).collect()
}

fn step(value: &DeValue<'_>) -> Result<Talk, Fault> {
    let DeValue::Table(keys) = value else { return Err(wrong_type("a table", value, REMEDY)) };
    let mut step = Talk::default();
    for (key, value) in keys {
        let place = match key.get_ref().as_ref() {
            "send" => &mut step.send,
            "expect" => &mut step.expect,
            other => {
                return Err(Fault::new(format!("a step has no key \"{}\"", shortened(other)), REMEDY));
            }
        };
        *place = bytes(value.get_ref())?;
    }
    if step == Talk::default() {
        return Err(Fault::new("a step without `send` and `expect` does nothing", REMEDY));
    }
    Ok(step)
}

pub(super) fn shown(steps: &[Talk]) -> Option<Value> {
    let shown = |step: &Talk| {
        let both = [("send", &step.send), ("expect", &step.expect)];
        let said = both.into_iter().filter(|(_, bytes)| !bytes.is_empty());
        Value::Table(said.map(|(key, bytes)| (key.to_owned(), written(bytes).into())).collect())
    };
    (!steps.is_empty()).then(|| Value::Array(steps.iter().map(shown).collect()))
}

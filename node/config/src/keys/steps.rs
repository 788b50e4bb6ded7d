//! The `steps` key of `[service.check]`: a sequence of send/expect exchanges.

use toml::Value;
use toml::de::DeValue;

use crate::limits::CHECK_BYTES_MAX;
use crate::model::SendExpect;
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::hex::{HEX, unhex, written};

/// Maximum number of steps. A typical login and logout take five.
const STEPS_MAX: usize = 16;
const REMEDY: &str = "write a list such as [{ send = \"QUIT\\r\\n\", expect = \"221\" }]";

pub(super) fn steps(value: &DeValue<'_>) -> Result<Vec<SendExpect>, Fault> {
    let DeValue::Array(steps) = value else { return Err(wrong_type("a list", value, REMEDY)) };
    if steps.len() > STEPS_MAX {
        return Err(Fault::new(format!("{} steps, and {STEPS_MAX} is the limit", steps.len()), REMEDY));
    }
    steps.iter().map(|one| step(one.get_ref())).collect()
}

fn step(value: &DeValue<'_>) -> Result<SendExpect, Fault> {
    let DeValue::Table(keys) = value else { return Err(wrong_type("a table", value, REMEDY)) };
    let mut step = SendExpect::default();
    for (key, value) in keys {
        let field = match key.get_ref().as_ref() {
            "send" => &mut step.send,
            "expect" => &mut step.expect,
            other => {
                return Err(Fault::new(format!("a step has no key \"{}\"", shortened(other)), REMEDY));
            }
        };
        *field = bytes(value.get_ref())?;
    }
    if step == SendExpect::default() {
        return Err(Fault::new("a step without `send` and `expect` does nothing", REMEDY));
    }
    Ok(step)
}

pub(super) fn shown(steps: &[SendExpect]) -> Option<Value> {
    let shown = |step: &SendExpect| {
        let both = [("send", &step.send), ("expect", &step.expect)];
        let present = both.into_iter().filter(|(_, bytes)| !bytes.is_empty());
        Value::Table(present.map(|(key, bytes)| (key.to_owned(), written(bytes).into())).collect())
    };
    (!steps.is_empty()).then(|| Value::Array(steps.iter().map(shown).collect()))
}

/// Parses a string, or `hex:` followed by hexadecimal digits.
pub(super) fn bytes(value: &DeValue<'_>) -> Result<Vec<u8>, Fault> {
    let remedy = "write a text such as \"PING\\r\\n\", or bytes as \"hex:0a1b\"";
    let text = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let bytes = match text.strip_prefix(HEX) {
        None => text.as_bytes().to_vec(),
        Some(digits) => unhex(digits).ok_or_else(|| {
            let what = format!("\"{}\" is not made of pairs of hexadecimal digits", shortened(text));
            Fault::new(what, remedy)
        })?,
    };
    if bytes.is_empty() || bytes.len() > CHECK_BYTES_MAX {
        let what = format!("{} bytes, not 1 to {CHECK_BYTES_MAX}", bytes.len());
        return Err(Fault::new(what, remedy));
    }
    Ok(bytes)
}

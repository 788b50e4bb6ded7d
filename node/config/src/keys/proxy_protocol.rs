//! The `proxy_protocol` key, which is either a boolean or a version.

use toml::Value;
use toml::de::DeValue;

use crate::model::Server;
use crate::text::problem::Fault;
use crate::values::boolean;

pub(super) fn version(server: &mut Server, value: &DeValue<'_>) -> Result<(), Fault> {
    let (enabled, is_v1) = match value.as_str() {
        Some("v1") => (true, true),
        Some("v2") => (true, false),
        Some(other) => {
            let what = format!("there is no version \"{other}\" of the PROXY protocol");
            return Err(Fault::new(what, "write true (version 2), \"v1\", or false"));
        }
        None => (boolean(value)?, false),
    };
    (server.proxy_protocol, server.proxy_v1) = (enabled, is_v1);
    Ok(())
}

pub(super) fn show(server: &Server) -> Option<Value> {
    Some(if server.proxy_v1 { "v1".into() } else { server.proxy_protocol.into() })
}

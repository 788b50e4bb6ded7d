//! The `proxy_protocol` key, which is either a boolean or a version.

use toml::Value;
use toml::de::DeValue;

use crate::model::{ProxyVersion, Server};
use crate::text::problem::Fault;
use crate::values::boolean;

pub(super) fn version(server: &mut Server, value: &DeValue<'_>) -> Result<(), Fault> {
    server.proxy_version = match value.as_str() {
        Some("v1") => ProxyVersion::V1,
        Some("v2") | None => ProxyVersion::V2,
        Some("v2-tls") => ProxyVersion::V2Tls,
        Some(other) => {
            let what = format!("there is no version \"{other}\" of the PROXY protocol");
            return Err(Fault::new(what, "write true (version 2), \"v1\", \"v2-tls\", or false"));
        }
    };
    server.proxy_protocol = value.is_str() || boolean(value)?;
    Ok(())
}

pub(super) fn show(server: &Server) -> Option<Value> {
    Some(match server.proxy_version {
        ProxyVersion::V1 => "v1".into(),
        ProxyVersion::V2 => server.proxy_protocol.into(),
        ProxyVersion::V2Tls => "v2-tls".into(),
    })
}

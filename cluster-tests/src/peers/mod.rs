//! The programs under test: Cygnet and those that it stands beside.

pub mod cygnet;
pub mod keepalived;
pub mod routing;
pub mod ucarp;
pub mod version;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::enter;

/// The path of nginx's stream module: Debian's, unless `cluster-tests/bench/peers.sh` names that of another nginx.
#[must_use]
pub fn nginx_stream_module() -> String {
    std::env::var("CYGNET_NGINX_STREAM")
        .unwrap_or_else(|_| "/usr/lib/nginx/modules/ngx_stream_module.so".to_owned())
}

/// Writes a configuration file of a node, and returns its path.
pub fn write_config(name: &str, text: &str) -> Result<PathBuf> {
    let path = Path::new(enter::FILES).join(name);
    std::fs::write(&path, text).with_context(|| path.display().to_string())?;
    Ok(path)
}

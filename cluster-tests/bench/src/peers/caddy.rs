//! Caddy, for a site with HTTP/3.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use cygnet_lab::identity::NAME;

use super::{Contender, Setup, write};
use crate::process::{Running, find};
use crate::sandbox::{API_SERVER, FRONT, SERVERS};
use crate::site::{COOKIE, HSTS, OFFICE};

pub(super) fn start(setup: &Setup, log: &Path) -> Result<Running> {
    let config = Contender::Caddy.configuration(setup);
    write(&config, &site(setup)?)?;
    let mut command = Command::new(find("caddy")?);
    command.env_clear().env("HOME", &setup.folder).env("GOMAXPROCS", setup.workers.to_string());
    Running::start(command.args(["run", "--adapter", "caddyfile", "--config"]).arg(config), log)
}

fn site(setup: &Setup) -> Result<String> {
    let identity = setup.identity.as_ref().context("the site has no certificate")?;
    let (certificate, key) = (identity.certificate_file.display(), identity.key_file.display());
    let ((address, port), servers) = (FRONT.split_once(':').context("no port")?, SERVERS.join(" "));
    Ok(format!(
        "{{
    admin off
    auto_https off
}}
https://{NAME}:{port} {{
    bind {address}
    tls {certificate} {key}
    header Strict-Transport-Security {HSTS}
    redir /old https://{NAME}/page 301
    @outside {{
        path /admin/*
        not remote_ip {OFFICE}
    }}
    respond @outside 403
    @backup path *.bak
    respond @backup 404
    reverse_proxy /api/* {API_SERVER}
    reverse_proxy {servers} {{
        lb_policy cookie {COOKIE}
        health_uri /page
        health_interval 2s
        transport http {{
            keepalive_idle_conns_per_host 1024
        }}
    }}
}}
"
    ))
}

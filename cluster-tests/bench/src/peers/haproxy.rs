//! HAProxy: `mode tcp`, and `mode http` for a site.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use cygnet_lab::identity::NAME;

use super::{Contender, Setup, write};
use crate::process::{Running, find};
use crate::sandbox::{API_SERVER, BACKLOG, FEATURE_SERVER, FRONT, METRICS};
use crate::site::{COOKIE, HSTS, OFFICE};
use crate::workload::{Protocol, Workload};

/// As many as 20,000 descriptors allow.
const CONNECTIONS_MAX: usize = 9_900;
/// As large as the kernel lets a pipe become.
const PIPE_BYTES: usize = 1 << 20;
/// A pipe that holds the large document of a site.
const SITE_PIPE_BYTES: usize = 256 << 10;
/// Pipes for bulk: two a connection, and some to spare.
const PIPES_MAX: usize = 64;
/// Cygnet's default: each node connects to each server every 2 s.
const CHECK: &str = "default-server check inter 2s fall 2";

/// A listening socket for each thread. For bulk: forced splice through pipes of 1 MiB (plain), buffers of 64 KiB (TLS);
/// both measured here to be the cheapest.
pub(super) fn start(setup: &Setup, log: &Path) -> Result<Running> {
    let config = Contender::Haproxy.configuration(setup);
    write(&config, &if setup.workload.is_site() { site(setup) } else { configuration(setup) })?;
    let master = setup.is_operated.then_some("-W");
    // HAProxy writes no log file itself, but it can log to its standard output.
    let output = setup.access_log().unwrap_or_else(|| log.to_owned());
    Running::start(setup.command(&find("haproxy")?).args(master).arg("-db").arg("-f").arg(config), &output)
}

/// Writes the configuration of one of the `nodes`, which share a stick table, and returns the command that runs it.
pub(in super::super) fn remembering(setup: &Setup, number: usize, nodes: &[&str]) -> Result<Command> {
    let file = setup.folder.join(format!("haproxy{number}.cfg"));
    let peer = |(number, address): (usize, &&str)| format!("    peer n{number} {address}:10000\n");
    let (told, peers) = match nodes.len() {
        0 | 1 => ("", String::new()),
        _ => {
            (" peers pair", format!("peers pair\n{}", nodes.iter().enumerate().map(peer).collect::<String>()))
        }
    };
    let text = format!(
        "{}    stick-table type ip size 2m expire 30m{told}
    stick on src
{peers}",
        configuration(setup).replacen(
            "global\n",
            &format!("global\n    stats socket {}\n", socket(&setup.folder, number).display()),
            1
        ),
    );
    write(&file, &text)?;
    let mut command = Command::new(find("haproxy")?);
    command.arg("-db").arg("-f").arg(file);
    if nodes.len() > 1 {
        command.arg("-L").arg(format!("n{number}"));
    }
    Ok(command)
}

/// The path of HAProxy's control socket.
pub(in super::super) fn socket(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("haproxy{number}.sock"))
}

fn configuration(setup: &Setup) -> String {
    let servers = setup.numbered(|number, address| format!("    server s{number} {address}\n"));
    let bulk = match setup.workload {
        Workload::TlsBulk => "    tune.bufsize 65536\n".to_owned(),
        Workload::BulkOne | Workload::BulkEight => {
            format!("    tune.pipesize {PIPE_BYTES}\n    maxpipes {PIPES_MAX}\n")
        }
        _ => String::new(),
    };
    let splice = match setup.workload {
        Workload::BulkOne | Workload::BulkEight => "    option splice-request\n    option splice-response\n",
        _ => "",
    };
    let tls = match (setup.workload.protocol(), &setup.identity) {
        (Protocol::Tls(_), Some(identity)) => {
            format!(" ssl crt {} ssl-min-ver TLSv1.2", identity.joint_file.display())
        }
        _ => String::new(),
    };
    let workers = setup.workers;
    format!(
        "global
    nbthread {workers}
    maxconn {CONNECTIONS_MAX}
{bulk}defaults
    mode tcp
    timeout connect 3s
    timeout client 1h
    timeout server 1h
    {CHECK}
{splice}listen bench
    bind {FRONT} backlog {BACKLOG} shards by-thread{tls}
    balance roundrobin
{servers}"
    )
}

/// Any request may take any idle server connection. Large bodies are spliced, or have buffers of 64 KiB with TLS.
fn site(setup: &Setup) -> String {
    let servers =
        setup.numbered(|number, address| format!("    server s{number} {address} cookie s{number}\n"));
    let (tuning, splice) = match setup.workload {
        Workload::SiteLarge => (
            format!("    tune.pipesize {SITE_PIPE_BYTES}\n    maxpipes {PIPES_MAX}\n"),
            "    option splice-response\n",
        ),
        Workload::SiteUpload => (
            format!("    tune.pipesize {PIPE_BYTES}\n    maxpipes {PIPES_MAX}\n"),
            "    option splice-request\n",
        ),
        workload if workload.is_large() => ("    tune.bufsize 65536\n".to_owned(), ""),
        _ => (String::new(), ""),
    };
    let (scheme, tls, hsts) = match &setup.identity {
        Some(identity) => (
            "https",
            format!(" ssl crt {} ssl-min-ver TLSv1.2 alpn h2,http/1.1", identity.joint_file.display()),
            format!("    http-response set-header Strict-Transport-Security {HSTS}\n"),
        ),
        None => ("http", String::new(), String::new()),
    };
    let (quic_tuning, quic) = match setup.identity.as_ref().filter(|_| setup.workload.is_http3()) {
        Some(identity) => (
            "    limited-quic\n    tune.quic.frontend.max-idle-timeout 1h\n",
            format!("    bind quic4@{FRONT} ssl crt {} alpn h3\n", identity.joint_file.display()),
        ),
        None => ("", String::new()),
    };
    let (feature_rule, feature_backend) = match setup.workload.feature() {
        Some(feature) => (
            "    use_backend feature if { path_beg /feature/ }\n",
            format!(
                "backend feature\n    server feature {FEATURE_SERVER}{}\n",
                feature.haproxy_server(setup)
            ),
        ),
        None => ("", String::new()),
    };
    let log = setup.access_log().map_or("", |_| "    log stdout format raw local0\n    option httplog\n");
    let metrics = match setup.is_operated {
        true => format!(
            "frontend metrics\n    bind {METRICS}\n    http-request use-service prometheus-exporter\n"
        ),
        false => String::new(),
    };
    let workers = setup.workers;
    format!(
        "global
    nbthread {workers}
    maxconn {CONNECTIONS_MAX}
{tuning}{quic_tuning}defaults
    mode http
    timeout connect 3s
    timeout client 1h
    timeout server 1h
    {CHECK}
    http-reuse always
{splice}frontend bench
{log}    bind {FRONT} backlog {BACKLOG} shards by-thread{tls}
{quic}    http-request deny deny_status 421 unless {{ req.hdr(host) -i {NAME} }}
    http-request redirect location {scheme}://{NAME}/page code 301 if {{ path /old }}
    http-request deny if {{ path_beg /admin/ }} !{{ src {OFFICE} }}
    http-request deny deny_status 404 if {{ path_end .bak }}
    http-request set-header X-Forwarded-For %[src]
    http-request set-header X-Forwarded-Proto {scheme}
{hsts}    use_backend api if {{ path_beg /api/ }}
{feature_rule}    default_backend servers
{feature_backend}backend api
    server api {API_SERVER}
backend servers
    balance roundrobin
    cookie {COOKIE} insert indirect nocache httponly
{servers}{metrics}"
    )
}

//! nginx: the stream module, and the http module for a site.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use cygnet_lab::identity::NAME;
use cygnet_lab::peers::nginx_stream_module;

use super::{Contender, Setup, write};
use crate::process::{Running, find};
use crate::sandbox::{API_SERVER, BACKLOG, FRONT, METRICS};
use crate::site::{COOKIE, HSTS, OFFICE};
use crate::workload::{Protocol, Workload};

/// A listening socket for each worker; large buffers for bulk, small ones where memory counts; one response ends a flow
/// where each datagram is one.
pub(super) fn start(setup: &Setup, log: &Path) -> Result<Running> {
    let config = Contender::Nginx.configuration(setup);
    write(&config, &configuration(setup))?;
    Running::start(Command::new(find("nginx")?).arg("-c").arg(config).arg("-e").arg("stderr"), log)
}

fn configuration(setup: &Setup) -> String {
    let (module, proxy) = if setup.workload.is_site() {
        (String::new(), site(setup))
    } else {
        (format!("load_module {};\n", nginx_stream_module()), stream(setup))
    };
    format!(
        "{module}daemon off;
pid {}/nginx.pid;
user root;
worker_processes {};
error_log stderr crit;
events {{
    worker_connections 19900;
}}
{proxy}",
        setup.folder.display(),
        setup.workers
    )
}

fn stream(setup: &Setup) -> String {
    let servers = setup.numbered(|_, address| format!("        server {address};\n"));
    let buffer = match setup.workload {
        workload if workload.is_bulk() => "64k",
        workload if workload.is_memory() => "4k",
        _ => "16k",
    };
    let front = match (setup.workload.protocol(), &setup.identity) {
        (Protocol::Tls(_), Some(identity)) => format!(
            "        listen {FRONT} ssl reuseport backlog={BACKLOG};
        ssl_certificate {};
        ssl_certificate_key {};
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_session_tickets on;
",
            identity.certificate_file.display(),
            identity.key_file.display()
        ),
        (Protocol::Udp, _) if setup.workload == Workload::UdpFlow => {
            format!(
                "        listen {FRONT} udp reuseport;\n        proxy_requests 1;\n        proxy_responses 1;\n"
            )
        }
        (Protocol::Udp, _) => format!("        listen {FRONT} udp reuseport;\n"),
        _ => format!("        listen {FRONT} reuseport backlog={BACKLOG};\n"),
    };
    format!(
        "stream {{
    upstream servers {{
{servers}    }}
    server {{
{front}        proxy_pass servers;
        proxy_connect_timeout 3s;
        proxy_buffer_size {buffer};
        proxy_timeout 1h;
    }}
}}
"
    )
}

/// No connection is closed for its number of requests. The large document fits into one buffer, and is sent in full
/// frames. Only the commercial nginx sets a cookie, so this one hashes it.
fn site(setup: &Setup) -> String {
    let folder = setup.folder.display();
    let servers = setup.numbered(|_, address| format!("        server {address};\n"));
    let buffers = if setup.workload.is_large() {
        "    proxy_buffer_size 128k;\n    proxy_buffers 4 128k;\n    http2_chunk_size 16k;\n"
    } else {
        ""
    };
    let front = match &setup.identity {
        Some(identity) => format!(
            "        listen {FRONT} ssl http2 reuseport backlog={BACKLOG};
        ssl_certificate {};
        ssl_certificate_key {};
        ssl_protocols TLSv1.2 TLSv1.3;
        add_header Strict-Transport-Security {HSTS};
",
            identity.certificate_file.display(),
            identity.key_file.display()
        ),
        None => format!("        listen {FRONT} reuseport backlog={BACKLOG};\n"),
    };
    let quic = match setup.workload.is_http3() {
        true => format!("        listen {FRONT} quic reuseport;\n        quic_gso on;\n"),
        false => String::new(),
    };
    let metrics = match setup.is_operated {
        true => format!("    server {{ listen {METRICS}; location / {{ stub_status; }} }}\n"),
        false => String::new(),
    };
    let feature = setup.workload.feature().map(|it| it.nginx_locations(setup)).unwrap_or_default();
    let feature_upstream = match setup.workload.feature() {
        // With `keepalive`, nginx would pool the connections that php-fpm is about to close.
        Some(feature) if setup.workload == Workload::SitePhp => {
            format!("    upstream feature {{ server {}; }}\n", feature.nginx_server(setup))
        }
        Some(feature) => format!(
            "    upstream feature {{ server {}; keepalive 1024; keepalive_requests 1000000000; }}\n",
            feature.nginx_server(setup)
        ),
        None => String::new(),
    };
    let log = match setup.access_log() {
        Some(file) => format!("{} combined buffer=64k flush=100ms", file.display()),
        None => "off".to_owned(),
    };
    format!(
        r#"http {{
    access_log {log};
    keepalive_requests 1000000000;
    keepalive_timeout 1h;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    proxy_http_version 1.1;
    proxy_connect_timeout 3s;
    proxy_max_temp_file_size 0;
    proxy_set_header Connection "";
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Proto $scheme;
{buffers}{feature_upstream}    upstream servers {{
        hash $cookie_{COOKIE};
{servers}        keepalive 1024;
        keepalive_requests 1000000000;
    }}
    server {{
{front}{quic}        server_name {NAME};
        location = /old {{ return 301 $scheme://{NAME}/page; }}
        location ^~ /admin/ {{ allow {OFFICE}; deny all; proxy_pass http://servers; }}
        location ^~ /api/ {{ proxy_pass http://{API_SERVER}; }}
        location ~ \.bak$ {{ return 404; }}
        {feature}
        location / {{ proxy_pass http://servers; }}
    }}
{metrics}}}
"#
    )
}

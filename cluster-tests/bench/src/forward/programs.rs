//! The balancers' programs and their configurations.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cygnet_lab::peers::{cygnet, nginx_stream_module, version, write_config};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::{command, enter, wait};

use super::chain::{BULK_PORT, LINK, PORT, SERVER, SERVICE, Way};
use crate::process::find;

/// How long a pair may take until it serves.
const LIMIT: Duration = Duration::from_secs(40);

/// Starts HAProxy or nginx, with settings for large responses on a separate port.
pub(super) fn peer(way: Way, node: &str) -> Result<Process> {
    let (program, text) = if way == Way::Haproxy {
        let listen = |port, more| {
            format!("listen p{port}\n    bind {SERVICE}:{port} backlog 4096\n{more}    server s1 {SERVER}\n")
        };
        let text = format!(
            "global\n    nbthread 1\n    maxconn 9900\n    tune.pipesize 1048576\n    maxpipes 64\n\
             defaults\n    mode tcp\n    timeout connect 3s\n    timeout client 1h\n    timeout server 1h\n{}{}",
            listen(PORT, ""),
            listen(BULK_PORT, "    option splice-request\n    option splice-response\n"),
        );
        ("haproxy", text)
    } else {
        let server = |listen: &str, more: &str| {
            format!(
                "    server {{ listen {SERVICE}:{listen}; proxy_pass {SERVER}; proxy_timeout 1h; {more} }}\n"
            )
        };
        let text = format!(
            "load_module {};\ndaemon off;\npid /run/lab/nginx.pid;\nuser root;\nworker_processes 1;\n\
             error_log stderr crit;\nevents {{ worker_connections 19900; }}\nstream {{\n{}{}{}}}\n",
            nginx_stream_module(),
            server(&format!("{PORT} backlog=4096"), ""),
            server(&format!("{BULK_PORT} backlog=4096"), "proxy_buffer_size 64k;"),
            server(&format!("{PORT} udp"), ""),
        );
        ("nginx", text)
    };
    let config = write_config(&format!("{program}.conf"), &text)?;
    let mut command = in_node(node, find(program)?);
    match way {
        Way::Haproxy => command.args(["-db", "-f"]).arg(config),
        _ => command.args(["-e", "stderr", "-c"]).arg(config),
    };
    Process::start(program, command)
}

/// Two Cygnet nodes, of which the first one holds the address.
pub(super) fn pair(way: Way, nodes: &[String; 2]) -> Result<Vec<Process>> {
    let mut programs = Vec::new();
    for (node, priority) in nodes.iter().zip([150, 100]) {
        let files = Path::new(enter::FILES);
        let members = nodes.iter().zip(1..).map(|(name, id)| {
            format!("[[cluster.member]]\nid = {id}\nname = \"{name}\"\naddress = \"10.1.0.{id}:7300\"\n")
        });
        let text = format!(
            "name = \"{node}\"\nstate_dir = \"{}\"\napi = \"{}\"\nworkers = 1\ninterface = \"{LINK}\"\n\
             priority = {priority}\n\n[cluster]\nname = \"bench{}\"\ninsecure = true\n{}",
            files.join(format!("state-{node}")).display(),
            cygnet::api(node).display(),
            way as usize,
            members.collect::<String>(),
        );
        let config = write_config(&format!("{node}.toml"), &text)?;
        let mut command = in_node(node, cygnet::program()?);
        command.args(["run", "--config"]).arg(config);
        programs.push(Process::start(node, command)?);
    }
    let file = write_config(&format!("cluster{}.toml", way as usize), &cluster(way))?;
    let mut said = String::new();
    let applied = wait::until(LIMIT, "the configuration to be accepted", || {
        let output =
            cygnet::command_against(&nodes[0], &["config", "apply", &file.display().to_string(), "--yes"])?;
        said = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(output.status.success().then_some(()))
    });
    applied.with_context(|| said.clone())?;
    wait::until(LIMIT, "the first node to hold the address", || {
        let held = command::run("ip", &["-n", &nodes[0], "address", "show", "dev", LINK])?;
        Ok(held.contains(SERVICE).then_some(()))
    })?;
    Ok(programs)
}

fn cluster(way: Way) -> String {
    let mut text = format!(
        "[[vip]]\nname = \"v\"\naddress = \"{SERVICE}\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n"
    );
    let mut service = |name: &str, port: u16, more: &str| {
        text.push_str(&format!(
            "[[service]]\nname = \"{name}\"\nlisten = [\"{SERVICE}:{port}\"]\n{more}\
             [[service.server]]\nname = \"s1\"\naddress = \"{SERVER}\"\n"
        ));
    };
    let (forward, udp) = ("forward = \"kernel\"\n", "transport = \"udp\"\n");
    let mode = if way == Way::Kernel { forward } else { "idle_timeout = \"1h\"\n" };
    service("tcp", PORT, mode);
    service("udp", PORT, &format!("{udp}{mode}"));
    if way == Way::ProxyBeside {
        service("other", BULK_PORT, forward);
    }
    text
}

/// The program's version, for the report.
pub(super) fn version(way: Way) -> Option<String> {
    let (program, option) = match way {
        Way::Routed | Way::ProxyBeside | Way::Proxy => return None,
        Way::Kernel => (cygnet::program().ok()?, "--version"),
        Way::Haproxy => (find("haproxy").ok()?, "-v"),
        Way::Nginx => (find("nginx").ok()?, "-v"),
    };
    Some(version::of_program(&program, option))
}

/// Checks that the programs are installed, before anything is built.
pub(super) fn check_installed(ways: &[Way]) -> Result<()> {
    for way in ways {
        match way {
            Way::Routed => {}
            Way::Kernel | Way::Proxy | Way::ProxyBeside => drop(cygnet::program()?),
            Way::Haproxy => drop(find("haproxy")?),
            Way::Nginx => {
                find("nginx")?;
                if !Path::new(&nginx_stream_module()).exists() {
                    bail!("nginx has no stream module: make bench-deps");
                }
            }
        }
    }
    Ok(())
}

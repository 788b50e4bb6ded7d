//! Cygnet: its services, and a node of its own, with the system's OpenSSL or with AWS-LC.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cygnet_lab::identity::NAME;

use super::{Contender, Setup, write};
use crate::process::{Running, wait_for};
use crate::sandbox::{API_SERVER, FEATURE_SERVER, FRONT, METRICS, PROXY, SERVERS};
use crate::site::{COOKIE, HSTS, OFFICE};
use crate::workload::Protocol;

/// How long a node of its own may take to elect itself and accept a configuration, also under valgrind.
const APPLY_DEADLINE: Duration = Duration::from_secs(80);

pub(super) fn start(contender: Contender, setup: &Setup, log: &Path) -> Result<Running> {
    start_with(contender, setup, &[PROXY], "", log)
}

/// The first of the nodes at these addresses; the others run already. `more`: lines of the service.
pub(in super::super) fn start_with(
    contender: Contender,
    setup: &Setup,
    nodes: &[&str],
    more: &str,
    log: &Path,
) -> Result<Running> {
    let cluster_file = contender.configuration(setup);
    write(&cluster_file, &services(setup, more))?;
    let mut running = Running::start(&mut node(contender, setup, 0, nodes)?, log)?;
    let mut said = String::new();
    wait_for("the node to accept its configuration", APPLY_DEADLINE, || {
        running.check()?;
        // Commands that can only fail would take CPU time from the start.
        if !api(&setup.folder, 0).exists() {
            return Ok(None);
        }
        let apply = apply(contender, setup)?;
        said = String::from_utf8_lossy(&apply.stderr).trim().to_owned();
        Ok(apply.status.success().then_some(()))
    })
    .with_context(|| format!("config apply said: {said}"))?;
    Ok(running)
}

/// Runs `config apply` on the first node.
pub(in super::super) fn apply(contender: Contender, setup: &Setup) -> Result<Output> {
    let mut command = Command::new(program(contender)?);
    command.arg("--api").arg(api(&setup.folder, 0));
    command.args(["config", "apply", "--yes"]).arg(contender.configuration(setup));
    command.output().context("cannot run cygnet config apply")
}

/// The state directory of a node.
pub(in super::super) fn state(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("state{number}"))
}

/// The path of a node's API socket.
pub(in super::super) fn api(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("cygnet{number}.sock"))
}

/// Writes the file of one of the nodes at these addresses, and returns the command that runs it.
pub(in super::super) fn node(
    contender: Contender,
    setup: &Setup,
    number: usize,
    nodes: &[&str],
) -> Result<Command> {
    let member = |(number, address): (usize, &&str)| {
        format!(
            "\n[[cluster.member]]\nid = {id}\nname = \"bench{id}\"\naddress = \"{address}:7300\"\n",
            id = number + 1
        )
    };
    let workers = setup.workers;
    let metrics = if setup.is_operated { format!("metrics = \"{METRICS}\"\n") } else { String::new() };
    let text = format!(
        "name = \"bench{}\"
state_dir = \"{}\"
api = \"{}\"
workers = {workers}
source = \"{PROXY}\"
{metrics}
[cluster]
name = \"bench\"
insecure = true
{}",
        number + 1,
        state(&setup.folder, number).display(),
        api(&setup.folder, number).display(),
        nodes.iter().enumerate().map(member).collect::<String>(),
    );
    let file = setup.folder.join(format!("node{number}.toml"));
    write(&file, &text)?;
    let mut command = setup.command(&program(contender)?);
    command.arg("run").arg("--config").arg(file);
    Ok(command)
}

/// The site or the service of the load, for the cluster file. `more`: lines of the service.
pub(in super::super) fn services(setup: &Setup, more: &str) -> String {
    if setup.workload.is_site() { site(setup) } else { service(setup, more) }
}

fn service(setup: &Setup, more: &str) -> String {
    let servers = setup.numbered(|number, address| {
        format!("\n[[service.server]]\nname = \"s{number}\"\naddress = \"{address}\"\n")
    });
    let (transport, tls) = match (setup.workload.protocol(), &setup.identity) {
        (Protocol::Tls(_), Some(identity)) => (
            "",
            format!(
                "\n[service.tls]\ncertificate = \"{}\"\nkey = \"{}\"\n",
                identity.certificate_file.display(),
                identity.key_file.display()
            ),
        ),
        (Protocol::Udp, _) => ("transport = \"udp\"\n", String::new()),
        _ => ("connect_timeout = \"3s\"\n", String::new()),
    };
    format!(
        "[[service]]
name = \"bench\"
{transport}listen = [\"{FRONT}\"]
algorithm = \"round-robin\"
idle_timeout = \"1h\"
{more}{tls}{servers}"
    )
}

fn site(setup: &Setup) -> String {
    let (tls, hsts) = match &setup.identity {
        Some(identity) => (
            format!(r#"{{ certificate = "{}" }}"#, identity.joint_file.display()),
            format!(r#", hsts = "{HSTS}""#),
        ),
        None => ("false".to_owned(), String::new()),
    };
    let http3 = if setup.workload.is_http3() { ", http3 = true" } else { "" };
    let feature = setup.workload.feature().map(|it| it.cygnet_rule(setup)).unwrap_or_default();
    let feature_service = match setup.workload.feature().filter(|it| it.has_server()) {
        Some(feature) => format!(
            "\n[[service]]\nname = 'feature'\nhttp = {{ balance = 'request' }}\n\
             server = [{{ name = 'feature', address = '{FEATURE_SERVER}'{} }}]\n",
            feature.cygnet_server(setup)
        ),
        None => String::new(),
    };
    let log = setup.access_log().map(|file| format!("log = {file:?}\n")).unwrap_or_default();
    format!(
        r#"[[site]]
names = ["{NAME}"]
listen = ["{FRONT}"]
tls = {tls}
servers = {SERVERS:?}
algorithm = "round-robin"
connect_timeout = "3s"
{log}http = {{ cookie = "{COOKIE}", keep_alive = "1h"{hsts}{http3} }}
rule = [
    {{ path_is = "/old", redirect = "{{scheme}}://{NAME}/page" }},
    {{ path = "/admin", unless_clients = "{OFFICE}", respond = 403 }},
    {{ path = "/api", service = "api" }},
    {{ path_ends = ".bak", unless.path = "/api", respond = 404 }},
    {feature}
]

[[service]]
name = "api"
servers = ["{API_SERVER}"]
http = {{ balance = "request" }}
{feature_service}"#
    )
}

/// The environment variable that names the program of a build.
pub(in super::super) const fn variable(contender: Contender) -> &'static str {
    match contender {
        Contender::CygnetFast => "CYGNET_FAST_BIN",
        Contender::CygnetOld => "CYGNET_OLD_BIN",
        _ => "CYGNET_BIN",
    }
}

/// The program that the build's variable names. The usual build may also lie beside this program.
pub(in super::super) fn program(contender: Contender) -> Result<PathBuf> {
    let variable = variable(contender);
    if let Some(path) = std::env::var_os(variable) {
        let path = PathBuf::from(path);
        if !path.is_file() {
            bail!("{variable} is {}, which is not there", path.display());
        }
        return Ok(path);
    }
    if contender != Contender::Cygnet {
        bail!("{variable} must name the program of {}", contender.title());
    }
    let here = std::env::current_exe().context("cannot find this program")?;
    let beside = here.with_file_name("cygnet");
    if !beside.is_file() {
        bail!("{} is not there: make release, or set {variable}", beside.display());
    }
    Ok(beside)
}

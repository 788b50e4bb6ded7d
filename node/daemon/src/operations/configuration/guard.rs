//! Limits the privileges that a configuration can obtain on a node.
//!
//! - No configuration may reach the node's own API or write into its state: [`own_files`], which each node checks before a
//!   change. A stored configuration must still load, so `disarm` and the API's socket stop the harm where it would occur.
//! - An operator on another machine must not gain the rights of the node's user, nor learn its secrets: `check_remote_change`.
//! - A reader must not make a node open a file or resolve a name of the reader's choice: `new_resource`.

pub mod roots;

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use cygnet_config::model::{
    Certificate, Check, ClusterConfig, Endpoint, HttpFile, LogTo, NodeConfig, Rfc2136, SecretSource, Service,
    SharedFile, TlsConnect, TlsListen,
};
use cygnet_config::{CLUSTER_FILE, Problem, all_servers, host_names};
use cygnet_traffic::plan::roots::real_path;

use crate::base::api::types::{ApiError, ErrorCode};

/// The directory in which operators on other machines may create log files.
const LOG_DIRECTORY: &str = "/var/log/cygnet";
/// The directory in which they may name password files. These are only compared with.
const CONFIG_DIRECTORY: &str = "/etc/cygnet";
/// The directory in which they may name pages and lists, whose content responses and error messages reveal.
const PUBLIC_DIRECTORY: &str = "/etc/cygnet/public";

/// The settings that lead to the node's API socket, or write or reveal a file below its `state_dir`. Blocks on the file system,
/// but not on the directories of `files`: [`roots`] follows their links.
#[must_use]
pub fn own_files(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let (api, state) = (real_path(&node.api), real_path(&node.state_dir));
    let is_api = |path: &Path| real_path(path) == api || is_same_file(path, &api);
    let mut problems = Vec::new();
    for (key, endpoint) in endpoints(cluster) {
        if matches!(endpoint, Endpoint::Unix(path) if is_api(path)) {
            let what = format!(
                "{endpoint} is the node's own API socket, which would give every client the node's rights"
            );
            let remedy =
                "remove it; [page] serves the page to other machines, and [remote] in the node file the API";
            problems.push(Problem::new(CLUSTER_FILE, key, what, remedy));
        }
    }
    for (service, path) in cluster.services.iter().filter_map(|service| Some((service, log_file(service)?))) {
        if is_below(path, &state) {
            let what =
                format!("{} is below the node's state_dir, where it could damage the state", path.display());
            let remedy = format!("write a path below {LOG_DIRECTORY}");
            problems.push(Problem::new(CLUSTER_FILE, format!("service[{}].log", service.name), what, remedy));
        }
    }
    for service in &cluster.services {
        for (key, _, path) in service.loaded_files().filter(|(.., path)| is_below(path, &state)) {
            let what = format!("{} is below the node's state_dir, which has its keys", path.display());
            let remedy = format!("move it to {PUBLIC_DIRECTORY}");
            problems.push(Problem::new(
                CLUSTER_FILE,
                format!("service[{}].{key}", service.name),
                what,
                remedy,
            ));
        }
    }
    problems.extend(roots::named_like_state(cluster, [&node.state_dir, &state]));
    problems
}

/// The directory in which operators on other machines may name such a file.
fn open_directory(kind: HttpFile) -> &'static str {
    if kind == HttpFile::Passwords { CONFIG_DIRECTORY } else { PUBLIC_DIRECTORY }
}

/// Turns off the logs that could damage the node's state, and returns the names of their services. The node's own
/// files lie directly in `state_dir`, and none is called `*.log`; other logs there stay allowed, because
/// configurations that were stored by 0.x can have them.
pub(crate) fn disarm(node: &NodeConfig, cluster: &mut Arc<ClusterConfig>) -> Vec<String> {
    let is_harmful = |path: &Path| {
        let path = real_path(path);
        path.parent().is_some_and(|parent| is_same_file(parent, &node.state_dir))
            && path.extension().is_none_or(|extension| extension != "log")
    };
    let has_harmful_log = |service: &Service| log_file(service).is_some_and(is_harmful);
    if !cluster.services.iter().any(has_harmful_log) {
        return Vec::new();
    }
    let harmful = Arc::make_mut(cluster).services.iter_mut().filter(|service| has_harmful_log(service));
    harmful.filter_map(|service| service.log.take().map(|_| service.name.clone())).collect()
}

/// A setting that uses the rights or the secrets of the node's user.
#[derive(PartialEq, Eq, Hash)]
enum Privilege<'c> {
    HookCommand(&'c [String]),
    /// The command for dns-01, which gets further arguments.
    DnsCommand(&'c [String]),
    CheckCommand(&'c [String]),
    /// The certificate whose key a command gets.
    Export(&'c str, &'c [String]),
    /// A TSIG key, and the server that gets its signatures.
    DnsUpdate(&'c Rfc2136),
    /// The secret of a hook or of an external ACME account, and where it is sent.
    Secret(&'c SecretSource, Option<&'c str>, Option<&'c TlsConnect>),
    /// The password of a check, and where it is sent.
    Password(&'c SecretSource, Recipient<'c>),
    /// A log outside of [`LOG_DIRECTORY`].
    Log(&'c Path),
    /// A file below `state_dir`, which has the keys of the node and of the authority.
    StateFile(&'c Path),
    /// A page, list or password file outside of its [`open_directory`].
    HttpFile(HttpFile, &'c Path),
}

/// Everything that decides who gets the password of a check, and in which form.
#[derive(PartialEq, Eq, Hash)]
struct Recipient<'c> {
    /// The key that names the password: only the Sentinels get `sentinel_password`.
    key: &'static str,
    protocol: &'static str,
    address: &'c Endpoint,
    check_port: Option<u16>,
    sentinels: &'c [Endpoint],
    /// The TLS settings of the check and of the server.
    tls: [Option<&'c TlsConnect>; 2],
    nameservers: &'c [SocketAddr],
}

/// Refuses a change by an operator on another machine if it has a [`Privilege`] that the running configuration lacks.
pub(crate) fn check_remote_change(
    node: &NodeConfig,
    running: &ClusterConfig,
    new: &ClusterConfig,
) -> Result<(), ApiError> {
    let granted: HashSet<Privilege<'_>> =
        privileges(node, running).into_iter().map(|(_, privilege)| privilege).collect();
    let Some((of, privilege)) = privileges(node, new).into_iter().find(|(_, one)| !granted.contains(one))
    else {
        return roots::unconfined(running, new).map_or(Ok(()), |what| Err(only_on_a_node(&what)));
    };
    let what = match privilege {
        Privilege::HookCommand(_) | Privilege::DnsCommand(_) | Privilege::CheckCommand(_) => {
            format!("the command of {of}")
        }
        Privilege::Export(name, _) => format!("the export of the key for {name} by {of}"),
        Privilege::DnsUpdate(_) => format!("the name server of {of}"),
        Privilege::Secret(..) => format!("the recipient of the secret of {of}"),
        Privilege::Password(_, to) if !to.sentinels.is_empty() => {
            format!("{} or a Sentinel as a recipient of the password of {of}", to.address)
        }
        Privilege::Password(_, to) => format!("{} as a recipient of the password of {of}", to.address),
        Privilege::Log(path) => {
            format!("the log {} of {of}, which is not below {LOG_DIRECTORY},", path.display())
        }
        Privilege::HttpFile(kind, path) => {
            format!("the file {} of {of}, which is not below {},", path.display(), open_directory(kind))
        }
        Privilege::StateFile(path) => {
            format!("the file {} of {of}, which is below state_dir,", path.display())
        }
    };
    Err(only_on_a_node(&what))
}

fn only_on_a_node(what: &str) -> ApiError {
    let error = format!("{what} can only be set on a node itself");
    ApiError::new(ErrorCode::Forbidden, error, "run the command on one of the nodes")
}

/// The first file, program or host name that the nodes would have to look at for `new`, and do not use already. Even
/// whether a file exists is more than a reader may learn. Touches neither the file system nor the network.
pub(crate) fn new_resource(running: &ClusterConfig, new: &ClusterConfig) -> Option<String> {
    let known: HashSet<Resource<'_>> = resources(running).into_iter().collect();
    Some(match resources(new).into_iter().find(|resource| !known.contains(resource))? {
        Resource::File(path) | Resource::HttpFile(_, path) => format!("the file {}", path.display()),
        Resource::Program(program) => format!("the program {program}"),
        Resource::HostName(name, _) => format!("the host name {name}"),
    })
}

/// The files and programs that each node needs a copy of.
#[must_use]
pub fn needed_files(cluster: &ClusterConfig) -> BTreeSet<&Path> {
    let logs: HashSet<&Path> = cluster.services.iter().filter_map(log_file).collect();
    let paths = resources(cluster).into_iter().filter_map(|resource| match resource {
        // A node creates a log file, but not its directory.
        Resource::File(log) if logs.contains(log) => {
            log.parent().filter(|it| *it != Path::new(LOG_DIRECTORY))
        }
        Resource::File(path) | Resource::HttpFile(_, path) => Some(path),
        Resource::Program(program) => Some(Path::new(program)),
        Resource::HostName(..) => None,
    });
    paths.filter(|path| SharedFile::of(path).is_none()).collect()
}

/// Those of the [`needed_files`] that a node loads: no programs, logs or served directories.
pub(crate) fn loaded_files(cluster: &ClusterConfig) -> BTreeSet<&Path> {
    let logs: HashSet<&Path> = cluster.services.iter().filter_map(log_file).collect();
    let paths = resources(cluster).into_iter().filter_map(|resource| match resource {
        Resource::HttpFile(HttpFile::Root, _) | Resource::Program(_) | Resource::HostName(..) => None,
        Resource::File(path) | Resource::HttpFile(_, path) => Some(path),
    });
    paths.filter(|path| !logs.contains(path) && SharedFile::of(path).is_none()).collect()
}

/// Something outside of its text that the checks of a configuration look at.
#[derive(PartialEq, Eq, Hash)]
enum Resource<'c> {
    File(&'c Path),
    /// The kind matters, because errors quote the lines of a list.
    HttpFile(HttpFile, &'c Path),
    Program(&'c str),
    /// A name, and the name servers that resolve it.
    HostName(&'c str, &'c [SocketAddr]),
}

fn resources(cluster: &ClusterConfig) -> Vec<Resource<'_>> {
    let files = cluster
        .secret_files()
        .chain(cluster.outgoing_tls().flat_map(tls_files))
        .chain(cluster.tls_listeners().flat_map(|(_, tls)| listener_files(tls)))
        .chain(cluster.services.iter().filter_map(log_file));
    let http_files = cluster.services.iter().flat_map(Service::http_files);
    let commands = (cluster.hooks.iter().flat_map(|hook| [&hook.command, &hook.verify]))
        .chain(cluster.acme.iter().map(|authority| &authority.dns));
    let names = host_names(cluster).into_iter();
    files
        .map(Resource::File)
        .chain(http_files.map(|(_, kind, path)| Resource::HttpFile(kind, path)))
        .chain(commands.filter_map(|command| Some(Resource::Program(command.first()?))))
        .chain(cluster.checks().filter_map(|(_, check)| Some(Resource::Program(check.command()?.first()?))))
        .chain(names.map(|host| Resource::HostName(&host.name, &cluster.dns.nameservers)))
        .collect()
}

/// The privileges of a configuration, each with the object that has it.
fn privileges<'c>(node: &NodeConfig, cluster: &'c ClusterConfig) -> Vec<(String, Privilege<'c>)> {
    let (state, logs) = (real_path(&node.state_dir), real_path(Path::new(LOG_DIRECTORY)));
    let mut all = Vec::new();
    let mut add = |of: String, privileges: Vec<Privilege<'c>>, mut files: Vec<&'c Path>| {
        files.sort_unstable();
        files.dedup();
        let files = files.into_iter().filter(|path| is_below(path, &state)).map(Privilege::StateFile);
        all.extend(privileges.into_iter().chain(files).map(|privilege| (of.clone(), privilege)));
    };
    let password = |check: &'c Check, address: &'c Endpoint, check_port, tls| {
        let has_name = address.named().is_some() || check.has_named_sentinel();
        let nameservers = if has_name { &cluster.dns.nameservers[..] } else { &[] };
        let (protocol, tls) = (check.kind.word(), [check.tls.as_ref(), tls]);
        let sentinels = check.sentinels();
        check.passwords().map(move |(key, source)| {
            Privilege::Password(
                source,
                Recipient { key, protocol, address, check_port, sentinels, tls, nameservers },
            )
        })
    };
    for hook in &cluster.hooks {
        let command = (!hook.command.is_empty()).then_some(Privilege::HookCommand(&hook.command));
        let verify = (!hook.verify.is_empty()).then_some(Privilege::HookCommand(&hook.verify));
        let secret = hook
            .secret
            .as_ref()
            .map(|secret| Privilege::Secret(secret, hook.url.as_deref(), hook.tls.as_ref()));
        let export = hook.certificate.as_ref().map(|name| Privilege::Export(name, &hook.command));
        add(
            format!("hook {}", hook.name),
            command.into_iter().chain(verify).chain(secret).chain(export).collect(),
            tls_files(&hook.tls).collect(),
        );
    }
    for authority in &cluster.acme {
        let command = (!authority.dns.is_empty()).then_some(Privilege::DnsCommand(&authority.dns));
        let (to, tls) = (Some(authority.directory.as_str()), authority.tls.as_ref());
        let secret = authority.eab.as_ref().map(|eab| Privilege::Secret(&eab.key, to, tls));
        let updates = authority.rfc2136.as_ref().map(Privilege::DnsUpdate);
        let privileges = command.into_iter().chain(secret).chain(updates).collect();
        add(format!("acme {}", authority.host()), privileges, tls_files(tls).collect());
    }
    for vip in &cluster.vips {
        let passwords = vip.check.iter().flat_map(|local| password(&local.check, &local.address, None, None));
        let files = vip.key_files().chain(vip.check.iter().flat_map(|local| tls_files(&local.check.tls)));
        let command = vip.check.as_ref().and_then(|local| local.check.command()).map(Privilege::CheckCommand);
        add(format!("vip {}", vip.name), passwords.chain(command).collect(), files.collect());
    }
    for service in &cluster.services {
        let passwords = service.check.iter().flat_map(|check| {
            all_servers(service).flat_map(move |server| {
                password(check, &server.address, server.check_port, server.tls.as_deref())
            })
        });
        let log = log_file(service).filter(|path| !real_path(path).starts_with(&logs)).map(Privilege::Log);
        let files = service.loaded_files().filter_map(|(_, kind, path)| {
            let is_open = SharedFile::of(path).is_some()
                || real_path(path).starts_with(real_path(Path::new(open_directory(kind))));
            (!is_open).then_some(Privilege::HttpFile(kind, path))
        });
        add(
            format!("service {}", service.name),
            passwords.chain(log).chain(files).collect(),
            service_files(service),
        );
    }
    add(
        "the page".to_owned(),
        Vec::new(),
        cluster.page.iter().flat_map(|page| &page.tls).flat_map(listener_files).collect(),
    );
    all
}

/// The certificates, keys and similar files that a service reads.
fn service_files(service: &Service) -> Vec<&Path> {
    let of_check = service.check.iter().flat_map(|check| &check.tls);
    let towards = all_servers(service).filter_map(|server| server.tls.as_deref()).chain(of_check);
    let mut files: Vec<&Path> = towards.flat_map(tls_files).collect();
    files.extend(service.tls.iter().flat_map(listener_files));
    files
}

fn listener_files(tls: &TlsListen) -> Vec<&Path> {
    let mut files: Vec<&Path> = Vec::new();
    if let Certificate::File(path) = &tls.certificate {
        files.push(path);
    }
    let others = [
        &tls.key,
        &tls.chain,
        &tls.names,
        &tls.ocsp,
        &tls.client_authorities,
        &tls.client_authorities_directory,
        &tls.client_revocations,
    ];
    files.extend(others.into_iter().filter_map(Option::as_deref));
    files
}

fn tls_files<'c>(tls: impl Into<Option<&'c TlsConnect>>) -> impl Iterator<Item = &'c Path> {
    tls.into()
        .into_iter()
        .flat_map(|tls| [&tls.authorities, &tls.revocations, &tls.certificate])
        .filter_map(Option::as_deref)
}

fn log_file(service: &Service) -> Option<&Path> {
    match &service.log {
        Some(LogTo::File(path)) => Some(path),
        _ => None,
    }
}

/// Every address that a configuration listens on or connects to, with its key.
fn endpoints(cluster: &ClusterConfig) -> Vec<(String, &Endpoint)> {
    let mut all = Vec::new();
    for vip in &cluster.vips {
        all.extend(
            vip.check.iter().map(|local| (format!("vip[{}].check.address", vip.name), &local.address)),
        );
    }
    for service in &cluster.services {
        let key = |below: &str| format!("service[{}].{below}", service.name);
        all.extend(service.listeners().map(|listen| (key("listen"), listen)));
        all.extend(
            service.servers.iter().map(|one| (key(&format!("server[{}].address", one.name)), &one.address)),
        );
        all.extend(service.emergency.iter().map(|one| (key("emergency.address"), &one.address)));
        all.extend(service.abuse.iter().map(|one| (key("abuse.address"), &one.address)));
    }
    all
}

/// Whether a path leads into a directory, which is given by its real path. The directory may be mounted elsewhere too.
fn is_below(path: &Path, directory: &Path) -> bool {
    SharedFile::of(path).is_none()
        && real_path(path).ancestors().any(|above| above == directory || is_same_file(above, directory))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    identity(one).is_some_and(|one| identity(other) == Some(one))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use cygnet_config::{parse_cluster, parse_node};

    use super::*;
    use crate::tests::fake::NODE;

    /// A node with its state and its socket in this directory, and links to them.
    fn node(directory: &Path) -> NodeConfig {
        let (state_dir, api) = (directory.join("state"), directory.join("api.sock"));
        fs::create_dir(&state_dir).unwrap();
        symlink("api.sock", directory.join("to-api")).unwrap();
        symlink(&state_dir, directory.join("to-state")).unwrap();
        symlink("state/drained", directory.join("dangling.log")).unwrap();
        symlink("loop", directory.join("loop")).unwrap();
        NodeConfig { state_dir, api, ..parse_node(NODE, "node.toml").unwrap() }
    }

    /// `@` stands for the directory.
    fn cluster(directory: &Path, server: &str, more: &str) -> ClusterConfig {
        let text = format!(
            "[[service]]\nname = 'web'\nlisten = ['10.0.0.1:80']\nserver = [{{ name = 's1', address = '{server}' }}]\n{more}"
        );
        parse_cluster(&text.replace('@', directory.to_str().unwrap()), "c").unwrap()
    }

    const SERVER: &str = "10.0.0.9:80";

    #[test]
    fn no_spelling_of_a_path_reaches_the_api_socket_or_the_state_directory() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        let check = "[[vip]]\nname = 'v'\naddress = '192.0.2.1'\nprotocol = 'vrrp3'\nid = 1\nmode = 'hold'\n\
                     check = { address = 'unix:@/api.sock' }";
        for (server, more, key, is_disarmed) in [
            ("unix:@/api.sock", "", Some("service[web].server[s1].address"), false),
            ("unix:@/to-state/../to-api", "", Some("service[web].server[s1].address"), false),
            (SERVER, check, Some("vip[v].check.address"), false),
            (SERVER, "log = '@/to-state/identity.json'", Some("service[web].log"), true),
            (SERVER, "log = '@/dangling.log'", Some("service[web].log"), true),
            (SERVER, "log = '@/state/web.log'", Some("service[web].log"), false),
            (
                SERVER,
                "http = { balance = 'request', pages = { 404 = '@/to-state/key' } }",
                Some("service[web].http.pages"),
                false,
            ),
            ("unix:@/loop", "log = '@/state.log'", None, false),
        ] {
            let mut cluster = Arc::new(cluster(directory.path(), server, more));
            let problems = own_files(&node, &cluster);
            assert_eq!(problems.first().map(|problem| problem.key.as_str()), key, "{server} {more}");
            assert_eq!(disarm(&node, &mut cluster).len(), usize::from(is_disarmed), "{more}");
            assert_eq!(cluster.services[0].log.is_some(), more.starts_with("log") && !is_disarmed);
        }
    }

    #[test]
    fn a_remote_operator_can_keep_privileges_but_not_add_any() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        let hook = |keys: &str| format!("[[hook]]\nname = 'h'\nevents = ['alert']\n{keys}");
        let check = "check = { type = 'redis', password = 'cluster:db' }";
        let sentinel =
            check.replace(" }", ", role = 'primary', master_name = 'm', sentinels = ['10.0.1.1:26379'] }");
        let secret = hook("url = 'http://a/'\nsecret = 'cluster:db'");
        let eab = "[[acme]]\ndirectory = 'https://a/'\neab = { id = 'k', key = 'cluster:db' }";
        let dns = format!("{check}\n[dns]\nnameservers = ['10.0.0.53']");
        let page =
            |path: &str| format!("http.balance = 'request'\nrule = [{{ respond = 200, file = '{path}' }}]");
        let users = "http = { balance = 'request', basic_auth = '/etc/cygnet/users' }";
        let cluster = |server, more: &str| cluster(directory.path(), server, more);
        for (old, new, refusal) in [
            (cluster(SERVER, ""), cluster("10.0.0.8:80", "log = '/var/log/cygnet/web.log'"), None),
            (cluster(SERVER, ""), cluster(SERVER, &hook("url = 'http://a/'")), None),
            (
                cluster(SERVER, ""),
                cluster(
                    SERVER,
                    &hook("url = 'http://a/'\nlatest_only = true\nverify = ['/a']")
                        .replace("alert", "active"),
                ),
                Some("command of hook h"),
            ),
            (cluster(SERVER, check), cluster(SERVER, &check.replace(" }", ", rise = 9 }")), None),
            (
                cluster(SERVER, ""),
                cluster(SERVER, &hook("command = ['/bin/true']")),
                Some("command of hook h"),
            ),
            (cluster(SERVER, ""), cluster(SERVER, "[[acme]]\ndirectory = 'https://a/'"), None),
            (cluster(SERVER, ""), cluster(SERVER, "[[acme]]\ndns = ['/bin/true']"), Some("command of acme")),
            (
                cluster(SERVER, &hook("command = ['/bin/true']")),
                cluster(SERVER, "[[acme]]\ndns = ['/bin/true']"),
                Some("command of acme"),
            ),
            (
                cluster(SERVER, &sentinel),
                cluster(SERVER, &sentinel.replace(".1:", ".2:")),
                Some("a Sentinel as a recipient"),
            ),
            (cluster(SERVER, eab), cluster(SERVER, &eab.replace("//a", "//b")), Some("secret of acme b")),
            (cluster(SERVER, check), cluster(SERVER, &secret), Some("secret of hook h")),
            (
                cluster(SERVER, &secret),
                cluster(SERVER, &secret.replace("//a", "//b")),
                Some("secret of hook h"),
            ),
            (cluster(SERVER, check), cluster("10.0.0.8:80", check), Some("10.0.0.8:80 as a recipient")),
            (cluster("db.test:80", check), cluster("db.test:80", &dns), Some("db.test:80 as a recipient")),
            (cluster(SERVER, ""), cluster(SERVER, &page("/etc/cygnet/public/a.html")), None),
            (cluster(SERVER, ""), cluster(SERVER, users), None),
            (
                cluster(SERVER, ""),
                cluster(
                    SERVER,
                    "[[vip]]\nname = 'v'\naddress = '192.0.2.9'\nid = 9\ncheck.command = ['/bin/true']",
                ),
                Some("command of vip v"),
            ),
            (
                cluster(SERVER, users),
                cluster(SERVER, &page("/etc/cygnet/users")),
                Some("not below /etc/cygnet/public"),
            ),
            (cluster(SERVER, ""), cluster(SERVER, &page("/etc/cygnet/public/../www.pem")), Some("the file")),
            (cluster(SERVER, ""), cluster(SERVER, "log = '/var/log/cygnet/../x'"), Some("the log")),
            (
                cluster(SERVER, ""),
                cluster(SERVER, "tls = { certificate = '@/to-state/node.crt' }"),
                Some("state_dir"),
            ),
        ] {
            let error = check_remote_change(&node, &old, &new).err().map(|error| error.error);
            assert_eq!(error.is_some(), refusal.is_some(), "{error:?} {refusal:?}");
            assert!(error.as_deref().unwrap_or_default().contains(refusal.unwrap_or_default()), "{error:?}");
            assert!(check_remote_change(&node, &new, &new).is_ok(), "{refusal:?}");
        }
    }

    fn with_root(directory: &Path, root: &str, more: &str) -> ClusterConfig {
        cluster(
            directory,
            SERVER,
            &format!("http.balance = 'request'\nrule = [{{ files = '{root}' }}]\n{more}"),
        )
    }

    #[test]
    fn a_root_neither_contains_the_state_nor_lies_below_it() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        symlink(".", directory.path().join("here")).unwrap();
        for (root, as_written, resolved) in [
            ("/", 1, 1),
            ("@/state", 1, 1),
            ("@/state/a", 1, 1),
            ("@/to-state/a", 0, 1),
            ("@/here", 0, 1),
            ("@/state2", 0, 0),
        ] {
            let cluster = with_root(directory.path(), root, "");
            assert_eq!(own_files(&node, &cluster).len(), as_written, "{root}");
            assert_eq!(
                roots::leading_to_state(&node, &ClusterConfig::default(), &cluster).unwrap().len(),
                resolved,
                "{root}"
            );
        }
    }

    #[test]
    fn remote_operators_are_confined_to_public_roots_without_secrets() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        for (root, more, is_open) in [
            ("/var/www/a", "", true),
            ("/etc/cygnet", "", false),
            ("/srv/../etc", "", false),
            ("/srv/a", "http.basic_auth = '/srv/a/users'", false),
            ("/srv/a", "http.basic_auth = '/srv/a/.htpasswd'", true),
            ("/srv", "tls.certificate = '/srv/a/www.pem'", false),
            ("/srv", "tls = { certificate = '/srv/www.crt', key = '/etc/www.key' }", true),
        ] {
            let old = with_root(directory.path(), "/opt/www", more);
            let new = with_root(directory.path(), root, more);
            assert_eq!(check_remote_change(&node, &old, &new).is_ok(), is_open, "{root} {more}");
            assert!(check_remote_change(&node, &new, &new).is_ok());
        }
    }

    #[test]
    fn remote_operators_reach_no_secret_through_dot_files_or_downloads() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        let site = |keys: &str| {
            let common = "http.balance = 'request'\nhttp.basic_auth = '/srv/a/.htpasswd'";
            cluster(directory.path(), SERVER, &format!("{common}\n{keys}"))
        };
        let old = site("rule = [{ path = '/a', files = '/srv/a' }, { path = '/o', files = '/opt/www' }]");
        for (keys, is_open) in [
            ("rule = [{ files = '/srv/b', dot_files = '.treeinfo' }]", true),
            ("rule = [{ files = '/srv/a', dot_files = '.htpasswd' }]", false),
            ("rule = [{ files = '/opt/www', dot_files = '.env' }]", false),
            ("http.downloads = '/srv/b'", true),
            ("http.downloads = '/srv/a'", false),
            ("http.downloads = '/etc'", false),
        ] {
            assert_eq!(check_remote_change(&node, &old, &site(keys)).is_ok(), is_open, "{keys}");
            assert!(check_remote_change(&node, &site(keys), &site(keys)).is_ok());
        }
    }

    #[test]
    fn remote_operators_can_neither_export_a_key_nor_use_a_stored_one_for_updates() {
        let directory = tempfile::tempdir().unwrap();
        let node = node(directory.path());
        let hook = |keys: &str| format!("[[hook]]\nname = 'h'\ncommand = ['/bin/mail']\n{keys}");
        let updates = |to: &str| {
            format!("[[acme]]\nrfc2136 = {{ server = '{to}', key_name = 'a', key = 'cluster:k' }}")
        };
        for (old, new) in [
            (hook("events = ['alert']"), hook("certificate = 'a.test'")),
            (updates("10.0.0.53"), updates("10.0.0.54")),
        ] {
            let [old, new] = [old, new].map(|more| cluster(directory.path(), SERVER, &more));
            assert!(check_remote_change(&node, &old, &new).is_err());
            assert!(check_remote_change(&node, &new, &new).is_ok());
        }
    }

    #[test]
    fn a_reader_can_name_only_the_files_and_hosts_that_are_in_use() {
        let cluster = |server, more: &str| cluster(Path::new("/etc"), server, more);
        let users = "http = { balance = 'request', basic_auth = '@/users' }";
        let hook = "[[hook]]\nname = 'h'\nevents = ['alert']\n";
        let running = cluster("db.test:80", users);
        for (server, more, expected) in [
            ("10.0.0.8:81", users, None),
            ("db.test:81", "", None),
            ("other.test:80", "", Some("the host name other.test")),
            ("db.test:80", "[dns]\nnameservers = ['10.0.0.53']", Some("the host name db.test")),
            (
                SERVER,
                "http.balance = 'request'\nrule = [{ clients = 'file:@/users', respond = 403 }]",
                Some("the file /etc/users"),
            ),
            (SERVER, "tls.certificate = '@/a'", Some("the file /etc/a")),
            (SERVER, "log = '@/a'", Some("the file /etc/a")),
            (SERVER, "check = { type = 'redis', password = '@/a' }", Some("the file /etc/a")),
            (SERVER, &format!("{hook}command = ['/bin/true']"), Some("the program /bin/true")),
            (SERVER, &format!("{hook}url = 'https://a/'\ntls.authorities = '@/a'"), Some("the file /etc/a")),
        ] {
            let new = cluster(server, more);
            assert_eq!(new_resource(&running, &new).as_deref(), expected, "{server} {more}");
            assert_eq!(new_resource(&new, &new), None);
        }
    }
}

//! Bans hold on both nodes, whichever has made them and whichever is dead.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;

use anyhow::{Result, ensure};
use cygnet_lab::backend::Backend;
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::probe::ask;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use cygnet_lab::{command, enter, inside};

/// The client's own address, and two more that it can use.
const GUESSER: &str = "192.0.2.10";
const SECOND: &str = "10.128.0.2";
const THIRD: &str = "10.128.0.3";
/// A server in the network of the virtual address, to which the kernel can forward.
const FRONT_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 9)), 8080);

/// Runs a command that must end with `code`, and returns its output.
fn run(node: &str, line: &str, code: i32) -> Result<String> {
    let done = cygnet::command_against(node, &line.split(' ').collect::<Vec<_>>())?;
    let output =
        format!("{}{}", String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    ensure!(done.status.code() == Some(code), "{line}: {}: {output}", done.status);
    Ok(output)
}

/// Waits until `target` serves exactly these of the three addresses.
fn serves_only(target: SocketAddr, admitted: &[&str]) -> Result<()> {
    until(LIMIT, &format!("{target} to serve only {admitted:?}"), || {
        let is_served = |client: &&str| ask(CLIENT, target, client.parse().ok()).is_ok();
        let served: Vec<&str> = [GUESSER, SECOND, THIRD].into_iter().filter(is_served).collect();
        Ok((served == admitted).then_some(()))
    })
}

/// Starts fail2ban beside lb1, with the shipped filter and action.
fn start_fail2ban(log: &str) -> Result<Process> {
    let folder = Path::new(enter::FILES).join("fail2ban");
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/fail2ban");
    for (kind, file) in [("filter.d", "cygnet.conf"), ("action.d", "action.conf")] {
        fs::create_dir_all(folder.join(kind))?;
        fs::copy(shipped.join(file), folder.join(kind).join("cygnet.conf"))?;
    }
    let own = folder.display();
    let settings = format!(
        "[Definition]\nloglevel = INFO\nlogtarget = STDOUT\nsyslogsocket = auto\nsocket = {own}/socket\n\
         pidfile = {own}/pid\ndbfile = {own}/database\ndbpurgeage = 1d\n"
    );
    fs::write(folder.join("fail2ban.conf"), settings)?;
    let jail = format!(
        "[cygnet]\nenabled = true\nbackend = polling\nfilter = cygnet\nlogpath = {log}\nmaxretry = 3\nfindtime = 10m\n\
         bantime = 1h\naction = cygnet[cygnet=\"{} --api {}\"]\n",
        cygnet::program()?.display(),
        cygnet::api("lb1").display()
    );
    fs::write(folder.join("jail.conf"), jail)?;
    let mut server = in_node("lb1", "fail2ban-server");
    server.arg("-c").arg(&folder).args(["-f", "start"]);
    let server = Process::start("fail2ban", server)?;
    until(LIMIT, "the jail", || Ok(server.log().contains("Jail 'cygnet' started").then_some(())))?;
    Ok(server)
}

/// Starts a pair with fail2ban, and has [`GUESSER`] guess until it is banned.
fn ban_guesser(log: &str) -> Result<(CygnetPair, Process)> {
    let users = format!("{}/users", enter::FILES);
    fs::write(&users, "anna:$apr1$cygnet$s9m4ApL4hthofIckqFq0U0\n")?;
    let more = format!(
        "[[service]]\nname = \"staff\"\nlisten = [\"{VIP}:81\"]\nlog = \"{log}\"\nrule = [{{ respond = 200 }}]\n\
             http = {{ balance = \"request\", basic_auth = \"{users}\" }}\n"
    );
    let all = CygnetPair::start(&ClusterSettings { more, ..ClusterSettings::default() })?;
    let fail2ban = start_fail2ban(log)?;
    let url = format!("http://{VIP}:81/");
    for guess in ["anna:1", "anna:2", "anna:3"] {
        let curl =
            [&format!("--net=/run/netns/{CLIENT}"), "curl", "-si", "--noproxy", "*", "-u", guess, &url];
        let response = command::run("nsenter", &curl)?;
        ensure!(response.contains(" 401 "), "{response}");
    }
    serves_only(SERVICE, &[SECOND, THIRD])?;
    Ok((all, fail2ban))
}

#[test]
fn fail2ban_can_end_a_ban_after_its_own_restart() -> Result<()> {
    enter::lab(|| {
        let log = format!("{}/access.log", enter::FILES);
        let (_all, mut fail2ban) = ban_guesser(&log)?;
        fail2ban.stop(LIMIT)?;
        let fail2ban = start_fail2ban(&log)?;
        until(LIMIT, "the ban to be restored", || Ok(fail2ban.log().contains("Restore Ban").then_some(())))?;
        serves_only(SERVICE, &[SECOND, THIRD])?;
        command::run("fail2ban-client", &["-c", &format!("{}/fail2ban", enter::FILES), "unban", GUESSER])?;
        serves_only(SERVICE, &[GUESSER, SECOND, THIRD])
    })
}

#[test]
fn an_ipv6_address_is_banned_alone_if_its_network_is_protected() -> Result<()> {
    enter::lab(|| {
        let more = format!(
            "[[service]]\nname = 'cdn'\nlisten = ['{VIP}:81']\nrule = [{{ respond = 200 }}]\n\
             http = {{ balance = 'request', trusted_proxies = ['2001:db8:7::1'] }}\n"
        );
        let _all = CygnetPair::start(&ClusterSettings { more, ..ClusterSettings::default() })?;
        let file = format!("{}/list", enter::FILES);
        fs::write(&file, "# guessers\r2001:db8:7::10\r2001:db8:8::10\r")?;
        let added = run("lb1", &format!("ban add --file {file}"), 0)?;
        ensure!(added.contains("2001:db8:7::10 is banned alone"), "{added}");
        let listed = run("lb2", "ban list", 0)?;
        ensure!(listed.contains("2001:db8:7::10/128") && listed.contains("2001:db8:8::/64"), "{listed}");
        run("lb1", "ban add 2001:db8:7::1", 6)?;
        run("lb1", "ban add 2001:db8:7::/64", 6)?;
        run("lb2", &format!("ban remove --file {file}"), 0)?;
        ensure!(run("lb1", "ban list", 0)?.contains("no bans"));
        Ok(())
    })
}

#[test]
fn a_guesser_that_fail2ban_finds_on_one_node_is_refused_by_the_other() -> Result<()> {
    enter::lab(|| {
        let log = format!("{}/access.log", enter::FILES);
        let (mut all, mut fail2ban) = ban_guesser(&log)?;
        run("lb2", &format!("ban add {SECOND}"), 0)?;

        // fail2ban stops first, as at a shutdown.
        fail2ban.stop(LIMIT)?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        serves_only(SERVICE, &[THIRD])?;
        let listed = run("lb2", &format!("ban list {GUESSER}"), 0)?;
        ensure!(listed.contains("fail2ban, jail cygnet") && listed.lines().count() == 2, "{listed}");

        // Changes without a quorum outlast a crash, and reach the other node.
        let added = run("lb2", &format!("ban add {THIRD}"), 0)?;
        ensure!(added.contains("no quorum") && added.contains("lb1 cannot be reached"), "{added}");
        run("lb2", &format!("ban remove {SECOND}"), 0)?;
        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        all.holder_is("lb2")?;
        serves_only(SERVICE, &[SECOND])?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        serves_only(SERVICE, &[SECOND])?;
        all.redundant()?;
        ensure!(all.node("lb1")?.get("/v1/status")?["config"]["committed"] == 1, "a ban has made a version");
        Ok(())
    })
}

#[test]
fn a_ban_and_a_drain_that_wait_on_an_absent_node_can_be_ended_on_the_other_one() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node_mut("lb2")?.stop()?;
        until(LIMIT, "the loss of the quorum", || {
            Ok((all.node("lb1")?.get("/v1/status")?["quorum"]["connected"] == 1).then_some(()))
        })?;
        run("lb1", &format!("ban add {GUESSER} {SECOND}"), 0)?;
        run("lb1", "server drain 10.1.0.11", 0)?;
        all.node_mut("lb1")?.stop()?;

        all.restart("lb2")?;
        all.holder_is("lb2")?;
        let removed = run("lb2", &format!("ban remove {GUESSER}"), 0)?;
        ensure!(removed.contains("0 networks unbanned"), "{removed}");
        run("lb2", "server ready 10.1.0.11", 0)?;

        all.restart("lb1")?;
        all.holder_is("lb1")?;
        serves_only(SERVICE, &[GUESSER, THIRD])?;
        until(LIMIT, "the machine to be ready", || {
            Ok((!run("lb1", "server list", 0)?.contains("drain")).then_some(()))
        })
    })
}

/// A connection of [`GUESSER`] that has got its server's greeting.
fn session(target: SocketAddr) -> Result<BufReader<TcpStream>> {
    let mut stream = BufReader::new(inside::call(CLIENT, || Ok(TcpStream::connect(target)?))?);
    stream.get_ref().set_read_timeout(Some(LIMIT))?;
    stream.get_mut().write_all(b"SESSION idle\n")?;
    ensure!(stream.read_line(&mut String::new())? > 0, "no greeting from {target}");
    Ok(stream)
}

#[test]
fn bans_reach_the_kernel_and_old_processes_and_keep_to_their_limits() -> Result<()> {
    enter::lab(|| {
        let forwarded = SocketAddr::new(VIP, 82);
        let pair = Pair::build()?;
        let _server = Backend::start("watch", FRONT_SERVER)?;
        let more = format!(
            "[[service]]\nname = \"kernel\"\nlisten = [\"{forwarded}\"]\nforward = \"kernel\"\nservers = [\"{FRONT_SERVER}\"]\n\
             [[service]]\nname = \"cdn\"\nlisten = [\"{VIP}:81\"]\nrule = [{{ respond = 200 }}]\n\
             http = {{ balance = \"request\", trusted_proxies = [\"203.0.113.0/24\"] }}\n"
        );
        let settings = ClusterSettings { more, ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings)?;
        for (network, owner) in [("192.0.2.2", "node lb2"), ("203.0.0.0/16", "trusted proxy of service cdn")]
        {
            let refused = run("lb1", &format!("ban add {SECOND} {network}"), 6)?;
            ensure!(refused.contains(owner), "{refused}");
        }
        serves_only(forwarded, &[GUESSER, SECOND, THIRD])?;

        let old = session(SERVICE)?;
        all.node("lb1")?.json(&["upgrade"])?;
        all.redundant()?;
        let sessions = [old, session(SERVICE)?, session(forwarded)?];
        run("lb2", &format!("ban add {GUESSER}"), 0)?;
        for mut session in sessions {
            let end = session.read_line(&mut String::new()).map_err(|error| error.kind());
            ensure!(end == Err(ErrorKind::ConnectionReset), "{session:?}: {end:?}");
        }
        all.node("lb1")?.json(&["upgrade"])?;
        for target in [SERVICE, forwarded] {
            serves_only(target, &[SECOND, THIRD])?;
        }
        let shorter = run("lb1", &format!("ban add {GUESSER} {SECOND} --for 1s"), 0)?;
        ensure!(shorter.contains("1 network banned") && shorter.contains("192.0.2.10/32 stays"), "{shorter}");
        run("lb1", &format!("ban remove {GUESSER} --if-comment other"), 0)?;
        serves_only(forwarded, &[SECOND, THIRD])?;

        let file = format!("{}/list", enter::FILES);
        let line = |number: u32| format!("{}\n", Ipv4Addr::from_bits(100 << 24 | number));
        fs::write(&file, (1..65_536).map(line).collect::<String>())?;
        run("lb2", &format!("ban add --file {file}"), 0)?;
        let full = run("lb1", &format!("ban add {THIRD}"), 6)?;
        ensure!(full.contains("the limit is 65536"), "{full}");
        run("lb1", &format!("ban remove --file {file}"), 0)?;

        // A banned client that becomes a trusted proxy is exempt.
        all.node("lb1")?.apply(&settings.text().replace("203.0.113.0/24", GUESSER))?;
        for target in [SERVICE, forwarded] {
            serves_only(target, &[GUESSER, SECOND, THIRD])?;
        }
        all.redundant()
    })
}

#[test]
fn a_changed_access_list_reaches_the_kernel_and_old_processes_like_a_ban() -> Result<()> {
    enter::lab(|| {
        let services = [83, 84].map(|port| SocketAddr::new(VIP, port));
        let pair = Pair::build()?;
        let _server = Backend::start("watch", FRONT_SERVER)?;
        let settings = |denied: &str| {
            let mut more = format!("[[acl]]\nname = 'list'\nentries = ['deny {denied}', 'permit all']\n");
            for (forward, at) in ["proxy", "kernel"].into_iter().zip(services) {
                more += &format!(
                    "[[service]]\nname = '{forward}'\nlisten = ['{at}']\nforward = '{forward}'\n\
                     servers = ['{FRONT_SERVER}']\nclients = 'list'\n"
                );
            }
            ClusterSettings { more, ..ClusterSettings::default() }
        };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings(SECOND))?;
        serves_only(services[1], &[GUESSER, THIRD])?;
        let (old, unrestricted) = (session(services[0])?, session(SERVICE)?);
        all.node("lb1")?.json(&["upgrade"])?;
        all.redundant()?;
        let sessions = [old, session(services[0])?, session(services[1])?];
        let is_open = |session: &BufReader<TcpStream>| {
            session.get_ref().set_nonblocking(true)?;
            let result = session.get_ref().peek(&mut [0]).map_err(|error| error.kind());
            session.get_ref().set_nonblocking(false)?;
            anyhow::Ok(result == Err(ErrorKind::WouldBlock))
        };

        all.node("lb1")?.apply(&settings(THIRD).text())?;
        serves_only(services[1], &[GUESSER, SECOND])?;
        for session in &sessions {
            ensure!(is_open(session)?, "{session:?} has ended");
        }

        all.node("lb1")?.apply(&settings(GUESSER).text())?;
        for mut session in sessions {
            let end = session.read_line(&mut String::new()).map_err(|error| error.kind());
            ensure!(end == Err(ErrorKind::ConnectionReset), "{session:?}: {end:?}");
        }
        ensure!(is_open(&unrestricted)?);
        Ok(())
    })
}

#[test]
fn a_kernel_that_refuses_the_bans_is_reported_until_it_takes_them() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let _server = Backend::start("watch", FRONT_SERVER)?;
        let settings = ClusterSettings { forward: Some(vec![FRONT_SERVER]), ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings)?;
        cygnet_lab::net::nft("lb2", "add table ip cygnet_bans")?;
        let added = run("lb1", &format!("ban add {SECOND}"), 4)?;
        ensure!(added.contains("lb2 does not confirm") && added.contains("another program"), "{added}");
        for node in BALANCERS {
            until(LIMIT, &format!("the fault in the status of {node}"), || {
                let status = all.node(node)?.get("/v1/status")?;
                Ok(status["reasons"].to_string().contains("bans are not fully enforced").then_some(()))
            })?;
        }
        cygnet_lab::net::nft("lb2", "delete table ip cygnet_bans")?;
        let lookup = format!("get element ip cygnet_bans banned_ip_32 {{ {SECOND} }}");
        until(LIMIT, "the ban in the kernel", || Ok(cygnet_lab::net::nft("lb2", &lookup).ok()))?;
        until(LIMIT, "the fault to end", || {
            Ok(all.node("lb1")?.command(&["status", "--check"])?.status.success().then_some(()))
        })
    })
}

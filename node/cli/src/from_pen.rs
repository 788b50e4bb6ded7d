//! `cygnet config from-pen`: converts Pen's files and options to a cluster file. Starts nothing and writes no
//! file.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cygnet_config::model::{Acl, AclEntry, AclMatch, Certificate, Server, Service, Transport};
use cygnet_config::{CONNECTIONS_MAX, IDLERS_MAX, WEIGHT_MAX, parse_cluster, to_toml};
use cygnet_pen::options::{Parsed, Stop, parse};
use cygnet_pen::service::Translation;
use cygnet_pen::{COUNTRIES, Effect, Environment, Files, Pen, StartupStatistics, System};
use cygnet_traffic::access::leaks::spell_out;

use super::Session;
use super::exit::{CommandResult, Exit};
use super::output::printable;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// Prints a cluster file that is equivalent to these files or arguments.
pub(super) fn run(files: &[PathBuf], arguments: &[String], session: &mut Session<'_>) -> CommandResult {
    let around = Environment { statistics: &StartupStatistics, names: &System, files: &ReadOnlyFiles };
    let (pen, messages) =
        if files.is_empty() { load_arguments(arguments, around)? } else { load_files(files, around) };
    for line in render_cluster_file(&pen, &messages).lines() {
        session.screen.line(line)?;
    }
    Ok(Exit::Ok)
}

fn load_files(files: &[PathBuf], around: Environment<'_>) -> (Pen, Vec<String>) {
    let (mut pen, mut messages) = (Pen::default(), Vec::new());
    for file in files {
        pen.config_file = Some(file.clone());
        messages.extend(messages_of(pen.read_configuration(around).effects));
    }
    (pen, messages)
}

fn load_arguments(arguments: &[String], around: Environment<'_>) -> Result<(Pen, Vec<String>), ApiError> {
    let arguments = match arguments {
        // The whole command, as in a unit file.
        [program, rest @ ..] if Path::new(program).file_name().is_some_and(|name| name == "pen") => rest,
        all => all,
    };
    let started = match parse("pen", arguments, around) {
        Parsed::Start(start) => start.finish(around),
        Parsed::Stop(stop) => Err(stop),
    };
    let start = started.map_err(|Stop { out, err, .. }| {
        let why = if err.trim().is_empty() { out } else { err };
        let first = why.lines().next().unwrap_or("pen would print its usage").to_owned();
        ApiError::new(ErrorCode::Usage, first, "give the arguments of a pen that starts, after `--`")
    })?;
    Ok((start.pen, messages_of(start.effects)))
}

/// The messages that Pen would print.
fn messages_of(effects: Vec<Effect>) -> Vec<String> {
    let message = |effect| if let Effect::Message(text) = effect { Some(text) } else { None };
    effects.into_iter().filter_map(message).collect()
}

/// Writes the cluster file. Settings without an equivalent become comments.
fn render_cluster_file(pen: &Pen, messages: &[String]) -> String {
    let Translation { mut config, mut untranslated } = pen.to_config();
    for list in &mut config.acls {
        remove_unmatchable_entries(list);
        for entry in spell_out(list) {
            untranslated.push(format!(
                "\"{entry}\" is left out of {}: an earlier entry admits its clients",
                list.name
            ));
        }
    }
    for service in &mut config.services {
        // Pen's other settings only concern connections.
        if service.dsr.is_some() {
            continue;
        }
        service.dummy = pen.dummy;
        service.idlers = u32::try_from(pen.idlers).unwrap_or(0).min(IDLERS_MAX);
        clamp_service(service, &mut untranslated);
    }
    untranslated.extend(messages.iter().map(|message| format!("pen says: {message}")));
    let entries = config.acls.iter().flat_map(|list| &list.entries);
    if entries.clone().any(|entry| matches!(entry.who, AclMatch::Country(_))) {
        untranslated
            .push("in the node file: countries = \"/usr/share/GeoIP/GeoLite2-Country.mmdb\"".to_owned());
    }
    let toml = to_toml(&config);
    // Problems that must be corrected by hand. A file without `listen`, for instance, had the address on the
    // command line.
    for problem in parse_cluster(&toml, "").err().unwrap_or_default() {
        untranslated.push(format!("to correct: {}: {}; {}", problem.key, problem.what, problem.remedy));
    }
    let mut text = String::from("# Made of Pen's settings by `cygnet config from-pen`.\n");
    for line in untranslated.iter().flat_map(|said| said.lines()) {
        text.push_str(&format!("# {}\n", printable(line)));
    }
    text + "\n" + &toml
}

/// Removes entries whose address has bits outside of the mask, because they never match. As the last entry,
/// such an entry still determines what happens to clients that no entry matches.
fn remove_unmatchable_entries(list: &mut Acl) {
    let is_stray = |entry: &AclEntry| match entry.who {
        AclMatch::V4 { address, mask } => address & mask != address,
        _ => false,
    };
    let otherwise = list.entries.last().filter(|last| is_stray(last)).map(|last| !last.permit);
    list.entries.retain(|entry| !is_stray(entry));
    if let Some(permit) = otherwise {
        let all = ["0.0.0.0/0", "::/0"].into_iter().filter_map(match_all);
        list.entries.extend(all.map(|who| AclEntry { permit, who }));
    }
}

fn match_all(network: &str) -> Option<AclMatch> {
    Some(match network.split_once('/')?.0.parse().ok()? {
        IpAddr::V4(address) => AclMatch::V4 { address, mask: address },
        IpAddr::V6(address) => AclMatch::V6 { address, prefix: 0 },
    })
}

/// Limits the settings of a service to what a cluster file allows.
fn clamp_service(service: &mut Service, untranslated: &mut Vec<String>) {
    /// The longest time in a cluster file.
    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
    let mut cut = |what: &str, time: &mut Duration, most: Duration| {
        if *time > most && *time != Duration::MAX {
            untranslated.push(format!("{what} is cut to {}", humantime::format_duration(most)));
            *time = most;
        }
    };
    cut("timeout", &mut service.connect_timeout, MONTH / 720);
    cut("blacklist", &mut service.blacklist, MONTH / 30);
    service.sticky.iter_mut().for_each(|time| cut("tracking", time, MONTH));
    service.idle_timeout.iter_mut().for_each(|time| cut("idle_timeout", time, MONTH));
    if service.abuse.is_some() && service.clients.is_none() {
        untranslated.push("the abuse server (-B) is left out: no client_acl denies anybody".to_owned());
        service.abuse = None;
    }
    if service.transport == Transport::Udp {
        let plain = Service::new("");
        (service.http, service.tls) = (plain.http, plain.tls);
        service.fast_close = plain.fast_close;
        service.keepalive = plain.keepalive;
        service.keepalive_time = plain.keepalive_time;
        (service.dummy, service.idlers) = (plain.dummy, plain.idlers);
    }
    let mut seen = Vec::new();
    service.servers.retain(|server| {
        let twin = seen.contains(&server.address);
        if twin {
            untranslated
                .push(format!("{} is left out: another has the address {}", server.name, server.address));
        }
        seen.push(server.address.clone());
        !twin
    });
    for server in service.all_servers_mut() {
        clamp_server(server, untranslated);
    }
    for spare in [&mut service.emergency, &mut service.abuse].into_iter().flatten() {
        **spare = Server { max: spare.max, ..Server::new(spare.name.clone(), spare.address.clone()) };
    }
    if let Some(tls) = &mut service.tls {
        let more = [&mut tls.key, &mut tls.chain, &mut tls.names, &mut tls.ocsp];
        let others = [&mut tls.client_authorities, &mut tls.client_authorities_directory];
        let given = more.into_iter().chain(others).flatten();
        let certificate = match &mut tls.certificate {
            Certificate::File(file) => Some(file),
            Certificate::Cluster(_) | Certificate::Acme(_) => None,
        };
        for path in certificate.into_iter().chain(given) {
            // Pen uses the directory in which it is started.
            *path = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        }
    }
}

fn clamp_server(server: &mut Server, untranslated: &mut Vec<String>) {
    if server.weight > WEIGHT_MAX {
        untranslated
            .push(format!("the weight of {} is cut from {} to {WEIGHT_MAX}", server.name, server.weight));
        server.weight = WEIGHT_MAX;
    }
    server.max = server.max.min(CONNECTIONS_MAX);
    server.hard = server.hard.min(CONNECTIONS_MAX);
    // Without a lower soft limit, the hard limit has no effect in Pen either.
    if server.max == 0 || server.hard <= server.max {
        server.hard = 0;
    }
}

/// Reads files on this machine, and writes none.
struct ReadOnlyFiles;

impl Files for ReadOnlyFiles {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        System.read(path)
    }

    fn write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The cluster file has no path for the country database: each node file names its own.
    fn countries(&self, named: Option<&Path>) -> Option<PathBuf> {
        Some(named.unwrap_or_else(|| Path::new(COUNTRIES[0])).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Converts these arguments, and returns the file with its only service.
    fn of(arguments: &str) -> (String, Service) {
        let words: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        let around = Environment { statistics: &StartupStatistics, names: &System, files: &ReadOnlyFiles };
        let (pen, messages) = load_arguments(&words, around).unwrap();
        let text = render_cluster_file(&pen, &messages);
        let config = parse_cluster(&text, "c").map_err(|problems| format!("{problems:?}\n{text}")).unwrap();
        (text, config.services.into_iter().next().unwrap())
    }

    #[test]
    fn a_command_line_becomes_a_valid_cluster_file() {
        let (text, service) =
            of("pen -r -t 2 -H -b 5 127.0.0.1:8000 10.0.0.1:80:10:20 10.0.0.2:81:5:3 -e 10.0.0.3:82");
        assert_eq!(service.listen[0].to_string(), "127.0.0.1:8000");
        assert_eq!(service.sticky, None, "round robin does not track");
        assert_eq!((service.connect_timeout.as_secs(), service.blacklist.as_secs()), (2, 5));
        assert!(service.http.is_some_and(|http| http.lenient));
        let servers: Vec<_> = service.servers.iter().map(|server| (server.max, server.hard)).collect();
        assert_eq!(servers, [(10, 20), (5, 0)]);
        assert_eq!(service.emergency.unwrap().address.to_string(), "10.0.0.3:82");
        assert!(text.starts_with("# Made of Pen's settings"), "{text}");
    }

    #[test]
    fn an_untranslatable_option_becomes_a_comment_with_the_reason() {
        let (text, service) = of("-l /var/log/pen -B 10.0.0.9:1 -E pen.pem 8000 10.0.0.1:80 10.0.0.1:80");
        assert!(text.contains("\n# the request log"), "{text}");
        assert!(text.contains("\n# the abuse server (-B) is left out"), "{text}");
        assert!(text.contains("\n# server1 is left out: another has the address 10.0.0.1:80"), "{text}");
        assert_eq!((service.servers.len(), service.sticky), (1, Some(Duration::MAX)));
        assert!(service.tls.unwrap().certificate.to_string().starts_with('/'));
    }

    #[test]
    fn files_are_run_in_order_and_nothing_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = (directory.path().join("1"), directory.path().join("2"));
        let written = directory.path().join("written");
        let acl = "acl 1 permit 10.0.0.1 255.0.0.0\nclient_acl 1\n";
        fs::write(&first, format!("listen 127.0.0.1:8000\nserver 0 address 10.0.0.1 port 80\n{acl}"))
            .unwrap();
        fs::write(&second, format!("server 0 port 81\nweight\nwrite {}\n", written.display())).unwrap();
        let around = Environment { statistics: &StartupStatistics, names: &System, files: &ReadOnlyFiles };
        let (pen, messages) = load_files(&[first, second], around);
        let text = render_cluster_file(&pen, &messages);
        let config = parse_cluster(&text, "c").unwrap();
        assert_eq!(config.services[0].servers[0].address.to_string(), "10.0.0.1:81");
        let entries: Vec<String> = config.acls[0].entries.iter().map(ToString::to_string).collect();
        assert_eq!(
            entries,
            ["deny 0.0.0.0/0", "deny ::/0"],
            "the entry fits nobody, and the others are denied"
        );
        assert!(!written.exists());
    }

    #[test]
    fn an_invalid_pen_command_line_is_refused_with_pens_message() {
        let around = Environment { statistics: &StartupStatistics, names: &System, files: &ReadOnlyFiles };
        let error = load_arguments(&["99999".to_owned()], around).unwrap_err();
        assert_eq!((error.code, error.error.as_str()), (ErrorCode::Usage, "Port 99999 out of range"));
    }

    #[test]
    fn a_missing_listen_address_is_reported() {
        let text = render_cluster_file(&Pen::default(), &[]);
        assert!(text.contains("# to correct: service[pen].listen: the service has no listening"), "{text}");
    }
}

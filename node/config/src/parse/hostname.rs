//! Parses and validates the host names of servers, and `[dns]`.

use crate::CLUSTER_FILE;
use crate::document::locate::locate_all;
use crate::document::section::Section;
use crate::edit::resolved::host_names;
use crate::keys::{self, DNS};
use crate::model::{ClusterConfig, Dns, HostName, Resolve, Server};
use crate::text::problem::{Fault, Problem, Report};
use crate::validate::all_servers;
use crate::values::{host_text, quoted};

/// Parses `given` as a host name. Returns `None` if it does not look like one, because it may be an address.
pub(crate) fn host_name(given: &str) -> Option<Result<HostName, Fault>> {
    let (host, port) = match given.rsplit_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (given, None),
    };
    // No top-level domain is numeric (RFC 3696 section 2), so text that ends in a number is treated as an address.
    let top = host.strip_suffix('.').unwrap_or(host).rsplit('.').next().unwrap_or_default();
    let is_name = top.chars().any(char::is_alphabetic) && !host.contains([':', '/', '[', ']', '%', '*']);
    is_name.then(|| read(given, host, port))
}

fn read(given: &str, host: &str, port: Option<&str>) -> Result<HostName, Fault> {
    let shown = quoted(given);
    // Convert non-ASCII names by UTS 46, as browsers do.
    let ascii = idna::domain_to_ascii(host).unwrap_or_default();
    let name = ascii.strip_suffix('.').unwrap_or(&ascii).to_owned();
    host_text(&name, &name).map_err(|_| {
        Fault::new(format!("{shown} is not a host name"), "write a DNS name such as \"db1.example.org:5432\"")
    })?;
    let is_service = name.starts_with('_');
    let port = match port {
        None if is_service => None,
        None => {
            let remedy = format!("write it with the port, such as \"{host}:80\"");
            return Err(Fault::new(format!("{shown} has no port"), remedy));
        }
        Some(_) if is_service => {
            let what = format!("{shown} is an SRV name, whose records provide the port");
            return Err(Fault::new(what, format!("write \"{host}\"")));
        }
        Some(port) => match port.parse() {
            Ok(port) if port > 0 => Some(port),
            _ => {
                let what = format!("{shown} has no port from 1 to 65535");
                let fault = Fault::new(what, format!("write it as a number, such as \"{host}:80\""));
                return Err(crate::values::port_range(given, port).unwrap_or(fault));
            }
        },
    };
    let labels = || name.split('.').take_while(|label| label.starts_with('_')).count();
    if is_service && (labels() != 2 || name.split('.').count() < 3) {
        let what = format!("{shown} is neither a host name nor an SRV name");
        return Err(Fault::new(what, "write \"_SERVICE._tcp.example.org\", or a host name with its port"));
    }
    Ok(HostName { name, port })
}

/// Host names that are IPv4 addresses with a typo, such as `10.0.0.1l`. Only new files are checked for them: a stored one must still run.
#[must_use]
pub fn mistyped_addresses(cluster: &ClusterConfig, text: &str, file: &str) -> Vec<Problem> {
    let servers =
        cluster.services.iter().flat_map(|service| all_servers(service).map(move |server| (service, server)));
    let problems = servers.filter_map(|(service, server)| {
        let host = server.address.named().filter(|host| resembles_address(&host.name))?;
        let key = format!("service[{}].server[{}].address", service.name, server.name);
        let what = format!("{} is neither an address nor a host name", quoted(&host.name));
        Some(Problem::new(CLUSTER_FILE, key, what, "correct the address: four numbers from 0 to 255"))
    });
    let mut problems: Vec<Problem> = problems.take(crate::PROBLEMS_MAX).collect();
    locate_all(&mut problems, CLUSTER_FILE, file, text);
    problems
}

/// Whether a name has only numbers before its last label, and that label cannot be a top-level domain.
fn resembles_address(name: &str) -> bool {
    let Some((numbers, last)) = name.rsplit_once('.') else { return false };
    let is_domain =
        last.starts_with("xn--") || (last.len() > 1 && !last.contains(|c: char| c.is_ascii_digit()));
    numbers.contains('.') && numbers.chars().all(|c| c == '.' || c.is_ascii_digit()) && !is_domain
}

/// `[dns]`.
pub(crate) fn dns(root: &Section<'_>, report: &mut Report<'_>) -> Dns {
    let mut dns = Dns::default();
    if let Some(section) = root.table(report, "dns") {
        keys::read(DNS, &section, report, &mut dns);
    }
    dns
}

/// Reports `[dns]` in a file without host names. Older nodes would not notice the table there.
pub(crate) fn refuse_unused(cluster: &ClusterConfig, root: &Section<'_>, report: &mut Report<'_>) {
    let has_sentinel = cluster.checks().any(|(_, check)| check.has_named_sentinel());
    if root.has("dns") && report.is_clean() && !has_sentinel && host_names(cluster).is_empty() {
        let fault =
            Fault::new("no server has a host name", "remove it, or write one in `address` of a server");
        root.fault(report, "dns", fault);
    }
}

/// Uses the server's host name as its default TLS name, and reports `resolve = "all"` without a host name.
pub(crate) fn complete(section: &Section<'_>, report: &mut Report<'_>, server: &mut Server) {
    default_tls_name(server);
    if server.address.named().is_none() && server.resolve == Resolve::All {
        let fault = Fault::new("there is no host name to look up", "remove it, or write one in `address`");
        section.fault(report, "resolve", fault);
    }
}

pub(crate) fn default_tls_name(server: &mut Server) {
    if let (Some(host), Some(tls)) = (server.address.named(), &mut server.tls) {
        tls.name.get_or_insert_with(|| host.certificate_name().to_owned());
    }
}

/// Reports server names that collide with the numbered names (`NAME-1`, `NAME-2`) of an expanding host name.
pub(crate) fn refuse_reserved_names(servers: &[(&Section<'_>, Server)], report: &mut Report<'_>) {
    for expanding in servers.iter().map(|(_, server)| server).filter(|server| expands_to_many(server)) {
        let is_reserved = |name: &str| {
            let number = name.strip_prefix(expanding.name.as_str()).and_then(|rest| rest.strip_prefix('-'));
            number.is_some_and(|number| !number.is_empty() && number.chars().all(|c| c.is_ascii_digit()))
        };
        for (section, other) in servers.iter().filter(|(_, other)| is_reserved(&other.name)) {
            let what =
                format!("this name is reserved for the numbered addresses of server {}", expanding.name);
            section.fault(
                report,
                "name",
                Fault::new(what, format!("choose another name than {}", other.name)),
            );
        }
    }
}

/// Whether the entry expands to one server for each address of its host name.
#[must_use]
pub fn expands_to_many(server: &Server) -> bool {
    let is_service = || server.address.named().is_some_and(|host| host.port.is_none());
    server.resolve == Resolve::All || is_service()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_cluster;

    fn problems(address: &str) -> Vec<Problem> {
        let text = format!(
            "[[service]]\nname = \"web\"\nlisten = [\"10.0.0.1:80\"]\nserver = [{{ name = \"a\", address = \"{address}\" }}]\n"
        );
        mistyped_addresses(&parse_cluster(&text, "c").expect("a stored file still runs"), &text, "c")
    }

    #[test]
    fn a_mistyped_address_is_not_taken_for_a_host_name() {
        for typo in ["10.0.0.1l:8080", "10.0.0.l:80", "10.0.0.1O:80", "10.0.0.l1:80", "10.0.0x1:80"] {
            let found = problems(typo);
            assert!(matches!(&found[..], [problem] if problem.line == 4), "{typo}: {found:?}");
        }
        for name in
            ["10.0.0.1.nip.io:80", "db1:5432", "163.com:80", "1.2.3.internal:80", "app.k8s:80", "1.app2:80"]
        {
            assert!(problems(name).is_empty(), "{name}");
        }
    }
}

//! Finds host names of servers that are mistyped addresses.

use super::Place;
use crate::document::locate::locate_all;
use crate::finding::{Cause, Finding};
use crate::model::ClusterConfig;
use crate::text::problem::{CLUSTER_FILE, PROBLEMS_MAX, Problem};
use crate::values::quoted;

/// The `findings` as problems with their lines.
#[must_use]
pub fn mistyped_addresses(cluster: &ClusterConfig, text: &str, file: &str) -> Vec<Problem> {
    let mut problems: Vec<Problem> =
        findings(cluster).into_iter().map(|it| it.problem).take(PROBLEMS_MAX).collect();
    locate_all(&mut problems, CLUSTER_FILE, file, text);
    problems
}

/// Host names that are IPv4 addresses with a typo, such as `10.0.0.1l`.
pub(super) fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let servers = cluster
        .services
        .iter()
        .flat_map(|service| service.all_servers().map(move |server| (service, server)));
    let found = servers.filter_map(|(service, server)| {
        let host = server.address.named().filter(|host| resembles_address(&host.name))?;
        let place = Place::service(service).key(&format!("server[{}].address", server.name));
        let what = format!("{} is neither an address nor a host name", quoted(&host.name));
        Some(place.finding(Cause::MistypedAddress, what, "correct the address: four numbers from 0 to 255"))
    });
    found.collect()
}

/// Whether a name has only numbers before its last label, and that label cannot be a top-level domain.
fn resembles_address(name: &str) -> bool {
    let Some((numbers, last)) = name.rsplit_once('.') else { return false };
    let is_domain =
        last.starts_with("xn--") || (last.len() > 1 && !last.contains(|c: char| c.is_ascii_digit()));
    numbers.contains('.') && numbers.chars().all(|c| c == '.' || c.is_ascii_digit()) && !is_domain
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

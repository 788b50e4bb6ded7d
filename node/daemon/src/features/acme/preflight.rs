//! The checks and notes before a configuration with ACME is applied.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Request;
use cygnet_config::model::{Authority, ClusterConfig, LETS_ENCRYPT, NodeConfig, Page};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_traffic::tls::{ClientContext, KeptCertificates};
use hyper::body::Bytes;

use super::client::{mac_key, printable};
use super::transport::Transport;
use super::wanted::responders;
use crate::features::hooks::command::why_not_executable;

const LETS_ENCRYPT_TERMS: &str = "https://letsencrypt.org/repository/";
/// The new certificates that Let's Encrypt issues for one registered domain in a week.
const CERTIFICATES_PER_DOMAIN: usize = 50;
/// How long `config apply` waits for the directory of an authority.
const TERMS_TIMEOUT: Duration = Duration::from_secs(10);

/// The problems of this node with the new parts of a configuration. Contacts no authority.
pub(crate) fn problems(
    node: &NodeConfig,
    cluster: &ClusterConfig,
    running: &ClusterConfig,
    kept: &KeptCertificates,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let remedy = "begin the cluster with `cygnet cluster init`, or name a certificate file";
    if let Some(key) = first_key(cluster.acme_certificates()).filter(|_| node.insecure) {
        let what = "ACME needs encrypted links between the nodes, because they share the private keys";
        problems.push(Problem::new(CLUSTER_FILE, key, what, remedy));
    } else if let Some(key) = first_key(cluster.local_certificates()).filter(|_| node.insecure) {
        let what =
            "a cluster with `insecure` has no certificate authority to issue certificates for local names";
        problems.push(Problem::new(CLUSTER_FILE, key, what, remedy));
    }
    for (at, authority) in cluster.acme.iter().enumerate().filter(|(_, it)| !running.acme.contains(it)) {
        let problem = |key: &str, what: String, remedy| {
            Problem::new(CLUSTER_FILE, format!("acme[#{}].{key}", at + 1), what, remedy)
        };
        let tls = authority.tls.as_ref().and_then(|tls| ClientContext::new(tls).err());
        problems.extend(tls.map(|error| error.to_problem(format!("acme[#{}].tls", at + 1))));
        let remedy = "install it on each node, executable for the user that Cygnet runs as";
        problems.extend(
            authority
                .dns
                .first()
                .and_then(|it| why_not_executable(it))
                .map(|what| problem("dns", what, remedy)),
        );
        let error = authority.eab.as_ref().and_then(|eab| mac_key(&eab.key, kept).err());
        problems.extend(error.map(|what| problem("eab", what, "")));
        let error = authority.rfc2136.as_ref().and_then(|updates| mac_key(&updates.key, kept).err());
        problems.extend(error.map(|what| problem("rfc2136", what, "")));
    }
    problems
}

/// The first key that names one of these certificates.
fn first_key(certificates: BTreeMap<Vec<String>, Vec<&str>>) -> Option<String> {
    certificates.into_values().flatten().next().map(key_of)
}

fn key_of(user: &str) -> String {
    if user == Page::NAME { "page.tls".to_owned() } else { format!("service[{user}].tls") }
}

/// The settings that are valid, but with which an order fails, or is not what it seems.
pub(crate) fn doubts(cluster: &ClusterConfig) -> Vec<Problem> {
    let mut warnings = Vec::from_iter(unreachable_ports(cluster));
    let (authorities, certificates) = (cluster.authorities(), cluster.acme_certificates());
    if certificates.is_empty() {
        return warnings;
    }
    for (names, users) in &certificates {
        for name in names {
            let objections: Option<Vec<String>> = authorities.iter().map(|it| it.objection(name)).collect();
            if let Some((what, user)) = objections.and_then(|mut all| all.pop()).zip(users.first()) {
                let remedy = "remove it, or name a certificate; the other names are ordered without it";
                warnings.push(Problem::new(CLUSTER_FILE, key_of(user), what, remedy));
            }
        }
    }
    if authorities.iter().all(|it| it.directory == LETS_ENCRYPT) {
        warnings.extend(crowded_domain(&certificates));
    }
    let has_other = authorities.iter().any(|it| !Authority::is_staging(&it.directory));
    for (number, authority) in (1_usize..).zip(&cluster.acme) {
        let mut warn = |key: &str, what: &str, remedy: &str| {
            warnings.push(Problem::new(CLUSTER_FILE, format!("acme[#{number}].{key}"), what, remedy));
        };
        if Authority::is_staging(&authority.directory) && has_other {
            warn("directory", "a staging authority is not used beside another one", "remove one of them");
        } else if Authority::is_staging(&authority.directory) {
            let what =
                "no client trusts the certificates of a staging authority, so their services count as DOWN";
            warn("directory", what, "remove it when the trial is over");
        }
        if authority.email.is_some() && authority.contact().is_none() {
            warn("email", "Let's Encrypt refuses this domain, so the address is not sent", "write your own");
        }
    }
    warnings
}

/// A warning if one wildcard could replace more certificates than Let's Encrypt issues for a domain at once.
fn crowded_domain(certificates: &BTreeMap<Vec<String>, Vec<&str>>) -> Option<Problem> {
    let mut by_parent: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (names, users) in certificates {
        let shortest = names.iter().min_by_key(|name| name.len());
        if let Some((_, parent)) = shortest.and_then(|name| name.split_once('.'))
            && parent.contains('.')
        {
            by_parent.entry(parent).or_default().extend(users.first());
        }
    }
    let (parent, users) = by_parent.into_iter().find(|(_, users)| users.len() > CERTIFICATES_PER_DOMAIN)?;
    let what = format!(
        "{} certificates are for names below {parent}, and Let's Encrypt issues {CERTIFICATES_PER_DOMAIN} new ones a week for a registered domain",
        users.len()
    );
    let remedy = format!(
        "if that domain is yours, write certificate = \"acme:*.{parent}\" in these sites, and add `rfc2136` or `dns` to [[acme]]"
    );
    Some(Problem::new(CLUSTER_FILE, key_of(users[0]), what, remedy))
}

/// A warning if no challenge can succeed, unless a firewall in front translates the ports.
fn unreachable_ports(cluster: &ClusterConfig) -> Option<Problem> {
    let key = first_key(cluster.acme_certificates())?;
    let has_dns = cluster.acme.iter().any(Authority::has_dns);
    (!has_dns && responders(cluster) == (false, false)).then(|| {
        let what = "an authority validates names on port 443 or 80, and no service responds there";
        let remedy = "add a service with [service.http] on port 80, or `dns` to [[acme]]";
        Problem::new(CLUSTER_FILE, key, what, remedy)
    })
}

/// The authorities that a new configuration orders from, and the running one does not.
#[must_use]
pub fn new_authorities(cluster: &ClusterConfig, running: &ClusterConfig) -> Vec<Authority> {
    let in_use = |config: &ClusterConfig| match config.acme_certificates().is_empty() {
        true => Vec::new(),
        false => config.authorities().into_owned(),
    };
    let (mut new, known) = (in_use(cluster), in_use(running));
    new.retain(|authority| !known.iter().any(|known| known.directory == authority.directory));
    new
}

/// Names an authority and its terms of service. Reads its directory, unless it is Let's Encrypt.
pub async fn terms(authority: &Authority) -> String {
    let (name, terms) = if authority.directory == LETS_ENCRYPT {
        ("Let's Encrypt", Ok(Some(LETS_ENCRYPT_TERMS.to_owned())))
    } else {
        let read = tokio::time::timeout(TERMS_TIMEOUT, read_terms(authority)).await;
        (authority.host(), read.unwrap_or_else(|_| Err(format!("no response within {TERMS_TIMEOUT:?}"))))
    };
    let terms = match terms {
        Ok(Some(url)) => format!("applying this accepts its terms of service: {}", printable(&url)),
        Ok(None) => "it names no terms of service".to_owned(),
        Err(error) => format!(
            "applying this accepts its terms of service, which cannot be shown: {}",
            printable(&error)
        ),
    };
    format!("certificates are ordered from {name} ({}); {terms}", authority.directory)
}

async fn read_terms(authority: &Authority) -> Result<Option<String>, String> {
    let request = Request::get(&authority.directory).body(Bytes::new()).map_err(|error| error.to_string())?;
    let response = Transport::new(authority.tls.clone()).send(request).await?;
    let directory: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if directory.get("newOrder").is_none() {
        return Err(format!("the response is not an ACME directory (status {})", response.status()));
    }
    Ok(directory["meta"]["termsOfService"].as_str().map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_subdomains_get_the_advice_of_a_wildcard() {
        let advice = |count: usize, name: &str| {
            let site = |n: usize| format!("[[site]]\nnames = ['s{n}{name}']\nservers = ['10.1.0.1:80']\n");
            let cluster =
                cygnet_config::parse_cluster(&(0..count).map(site).collect::<String>(), "c").unwrap();
            doubts(&cluster).iter().any(|warning| warning.remedy.contains("acme:*."))
        };
        assert_eq!(
            [advice(51, ".example.org"), advice(50, ".example.org"), advice(51, ".org")],
            [true, false, false]
        );
    }
}

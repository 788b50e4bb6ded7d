//! The texts that turn one machine into the first node of a pair (`cygnet cluster grow`).
//!
//! The edits keep comments and layout, and change nothing when they are repeated. They replace the parser's spans, because
//! `toml_edit` prints the whole file anew, which changes its line ends and regroups its dotted keys.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use toml::de::DeValue;
use toml::{Spanned, Value};

use crate::keys::{DEFAULT_API, DEFAULT_STATE_DIR};
use crate::model::{ClusterConfig, Endpoint};
use crate::text::bounded;

/// The settings of a generated node file.
pub struct NewNode<'a> {
    /// The node's name.
    pub name: &'a str,
    /// The cluster's name.
    pub cluster: &'a str,
    /// The interface of the virtual address.
    pub interface: &'a str,
    /// The address for the other nodes.
    pub address: SocketAddr,
    /// The priority in elections.
    pub priority: u8,
    /// The state directory.
    pub state_dir: &'a Path,
    /// The API's socket.
    pub api: &'a Path,
}

impl NewNode<'_> {
    /// The text of the node file.
    #[must_use]
    pub fn text(&self) -> String {
        let line = |key: &str, value: &str| format!("{key} = {}\n", Value::from(value));
        let mut text = "# The settings of this node alone. After an edit, run `cygnet upgrade`.\n".to_owned();
        text += &line("name", self.name);
        text += &line("interface", self.interface);
        text += &format!("priority = {}\n", self.priority);
        for (key, path, default) in
            [("state_dir", self.state_dir, DEFAULT_STATE_DIR), ("api", self.api, DEFAULT_API)]
        {
            if path != Path::new(default) {
                text += &line(key, &path.to_string_lossy());
            }
        }
        text + "\n[cluster]\n" + &line("name", self.cluster) + &line("address", &self.address.to_string())
    }
}

/// The tables that `cluster` lacks for a pair. `page` is the address of the page that a standalone node has without `[page]`.
#[must_use]
pub fn new_tables(cluster: &ClusterConfig, vip: IpAddr, id: u8, page: Option<SocketAddr>) -> String {
    if !cluster.vips.is_empty() {
        return String::new();
    }
    let mut text = format!("[[vip]]\nname = \"main\"\naddress = \"{vip}\"\nid = {id}\n");
    let is_wildcard = |endpoint: &Endpoint| endpoint.inet().is_some_and(|at| at.ip().is_unspecified());
    let mut on_all_addresses =
        cluster.services.iter().filter(|service| service.listen.iter().any(is_wildcard));
    if on_all_addresses.any(|service| service.site.as_ref().is_some_and(|site| !site.all_addresses)) {
        text += &format!(
            "\n# The machines' own addresses serve too. You can remove this when all clients use {vip}.\n"
        );
        text += "[defaults.site]\nall_addresses = true\n";
    }
    if let Some(page) = page.filter(|_| cluster.page.is_none()) {
        text += &format!("\n[page]\nlisten = [\"{page}\"]\ntls = false\npublic = true\n");
    }
    text
}

/// Adds the virtual address to each list of listeners that has the machine's address `own`.
#[must_use]
pub fn with_virtual_listeners(text: &str, own: IpAddr, vip: IpAddr) -> String {
    let document = bounded::parse_partly(text);
    let tables =
        ["site", "service", "page"].into_iter().filter_map(|key| document.get(key)).flat_map(elements);
    let lists =
        tables.flat_map(|table| ["listen", "redirect_listen"].map(|key| table.get_ref().get(key))).flatten();
    let address = |value: &Spanned<DeValue<'_>>| value.get_ref().as_str()?.parse::<SocketAddr>().ok();
    let mut edits = Vec::new();
    for list in lists {
        for value in elements(list) {
            let Some(at) = address(value).filter(|at| at.ip() == own) else { continue };
            let new = SocketAddr::new(vip, at.port());
            if elements(list).iter().all(|other| address(other) != Some(new)) {
                let both = format!("{}, \"{new}\"", &text[value.span()]);
                edits
                    .push((value.span(), if list.get_ref().is_array() { both } else { format!("[{both}]") }));
            }
        }
    }
    edits.sort_by_key(|(span, _)| span.start);
    let (mut edited, mut copied) = (String::new(), 0);
    for (span, replacement) in edits {
        edited.extend([&text[copied..span.start], &replacement]);
        copied = span.end;
    }
    edited + &text[copied..]
}

/// The elements of a list, or a single value.
fn elements<'v, 'd>(value: &'v Spanned<DeValue<'d>>) -> &'v [Spanned<DeValue<'d>>] {
    value.get_ref().as_array().map_or(std::slice::from_ref(value), |all| all)
}

/// Warnings about servers and listeners that cannot fail over. `own` has the addresses of the first machine.
#[must_use]
pub fn bound_to_machine(cluster: &ClusterConfig, vip: IpAddr, own: &[IpAddr]) -> Vec<String> {
    let is_loopback = |endpoint: &Endpoint| match endpoint {
        Endpoint::Inet(at) => at.ip().to_canonical().is_loopback(),
        Endpoint::Named(host) => host.name.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
        Endpoint::Range(range) => range.ip().is_loopback(),
        Endpoint::Unix(_) => true,
    };
    let is_own = |endpoint: &Endpoint| endpoint.inet().is_some_and(|at| own.contains(&at.ip()));
    let is_virtual =
        |at: SocketAddr| at.ip() == vip || (at.ip().is_unspecified() && at.is_ipv4() == vip.is_ipv4());
    let mut found = Vec::new();
    for service in &cluster.services {
        let subject = format!("{} {}", service.table(), service.name);
        for address in service.all_servers().map(|server| &server.address) {
            if is_loopback(address) {
                found.push(format!(
                    "{subject}: each node would use its own {address}; run that server on both machines, or name an \
                     address that both reach"
                ));
            }
        }
        if !service.servers.is_empty() && service.servers.iter().all(|server| is_own(&server.address)) {
            found.push(format!(
                "{subject}: its servers are on this machine, and fail with it; add one elsewhere"
            ));
        }
        if !service.listen.is_empty() && !service.listen.iter().filter_map(Endpoint::inet).any(is_virtual) {
            found.push(format!(
                "{subject}: it does not listen on {vip}, so it does not fail over; add that to `listen`"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::losses::losses;
    use crate::parse_cluster;

    const ALONE: &str = r#"
        [[site]] # 10.0.0.1:443
        names = ["a.test"]
        servers = ["localhost:3000"]
        [[service]]
        name = "db"
        listen = ['10.0.0.1:5432', "127.0.0.1:5432"]
        servers = ["10.0.0.1:6432"]
        [[service]]
        name = "inner"
        listen = ["10.9.0.1:25"]
        servers = ["10.1.0.1:25"]
    "#;
    const OWN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 100));

    fn grown(text: &str) -> String {
        let page = "127.0.0.1:7380".parse().ok();
        with_virtual_listeners(text, OWN, VIP) + &new_tables(&parse_cluster(text, "c").unwrap(), VIP, 7, page)
    }

    #[test]
    fn growing_only_adds_listeners_and_can_be_repeated() {
        let text = grown(ALONE);
        assert!(text.starts_with(&ALONE.replace(":5432', ", ":5432', \"10.0.0.100:5432\", ")), "{text}");
        let [before, after] = [ALONE, &text].map(|text| parse_cluster(text, "c").unwrap());
        assert_eq!(losses(&before, &after), [""; 0]);
        assert!(after.vips[0].has_address(VIP) && after.page.is_some());
        assert_eq!(grown(&text), text);
    }

    #[test]
    fn local_servers_and_listeners_that_cannot_move_are_listed() {
        let found = bound_to_machine(&parse_cluster(&grown(ALONE), "c").unwrap(), VIP, &[OWN]);
        let expected =
            ["service db: its servers", "service inner: it does not listen", "site a.test: each node"];
        assert!(
            found.len() == 3 && found.iter().zip(expected).all(|(it, start)| it.starts_with(start)),
            "{found:?}"
        );
    }
}

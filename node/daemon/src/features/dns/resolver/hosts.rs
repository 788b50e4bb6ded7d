//! hosts(5).

use std::collections::HashMap;
use std::net::IpAddr;

/// The addresses of each name, in the order of the file.
#[derive(Debug, Default)]
pub(super) struct Hosts(HashMap<String, Vec<IpAddr>>);

impl Hosts {
    pub(super) fn of_system() -> Self {
        Self::parse(&std::fs::read("/etc/hosts").unwrap_or_default())
    }

    /// Parses the file, and skips lines that are malformed or not UTF-8.
    pub(super) fn parse(file: &[u8]) -> Self {
        let mut hosts = Self::default();
        for line in cygnet_config::lossy_text_of(file).lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_ascii_whitespace();
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else { continue };
            for name in words {
                let known = hosts.0.entry(name.trim_end_matches('.').to_ascii_lowercase()).or_default();
                if !known.contains(&address.to_canonical()) {
                    known.push(address.to_canonical());
                }
            }
        }
        hosts
    }

    /// `name` is in lower case.
    pub(super) fn addresses(&self, name: &str) -> &[IpAddr] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_file_is_parsed_however_it_was_saved() {
        let hosts = Hosts::parse(
            b"# Gr\xfc\xdfe\n10.0.0.9\tDB1.example  db1#db2\r\n10.0.0 db1\n  fd00::1 b\xe4d db1\n::ffff:10.0.0.2 db1",
        );
        let shown = |name: &str| hosts.addresses(name).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(shown("db1"), ["10.0.0.9", "fd00::1", "10.0.0.2"]);
        assert_eq!(shown("db1.example"), ["10.0.0.9"]);
        assert!(shown("db2").is_empty());
    }
}

//! Consecutive ports of one address.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// An address with one port, or with several consecutive ones. Ranges sort by their address, and then by their first port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRange {
    first: SocketAddr,
    last_port: u16,
}

impl PortRange {
    /// `None` if `last_port` is below the port of `first`.
    #[must_use]
    pub fn new(first: SocketAddr, last_port: u16) -> Option<Self> {
        (first.port() <= last_port).then_some(Self { first, last_port })
    }

    /// The address with the first port.
    #[must_use]
    pub fn first(self) -> SocketAddr {
        self.first
    }

    /// The last port, which belongs to the range.
    #[must_use]
    pub fn last_port(self) -> u16 {
        self.last_port
    }

    /// The address.
    #[must_use]
    pub fn ip(self) -> IpAddr {
        self.first.ip()
    }

    /// The numbers of the ports.
    pub fn ports(self) -> RangeInclusive<u16> {
        self.first.port()..=self.last_port
    }

    /// Whether the range has only one port.
    #[must_use]
    pub fn is_single(self) -> bool {
        self.first.port() == self.last_port
    }

    /// The address with each port.
    pub fn addresses(self) -> impl Iterator<Item = SocketAddr> + Clone {
        self.ports().map(move |port| {
            let mut address = self.first;
            address.set_port(port);
            address
        })
    }

    /// The same ports of another address.
    #[must_use]
    pub fn with_ip(self, ip: IpAddr) -> Self {
        Self { first: SocketAddr::new(ip, self.first.port()), last_port: self.last_port }
    }

    /// Whether the range has this address and port.
    #[must_use]
    pub fn contains(self, address: SocketAddr) -> bool {
        self.ip() == address.ip() && self.ports().contains(&address.port())
    }

    /// Whether the ranges have the same address, and a port in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.ip() == other.ip()
            && self.first.port() <= other.last_port
            && other.first.port() <= self.last_port
    }

    /// Joins the ranges that overlap or adjoin. The result is sorted.
    pub fn merge(ranges: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut ranges: Vec<Self> = ranges.into_iter().collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let joins = kept.ip() == next.ip() && next.first.port() <= kept.last_port.saturating_add(1);
            if joins {
                kept.last_port = kept.last_port.max(next.last_port);
            }
            joins
        });
        ranges
    }
}

impl From<SocketAddr> for PortRange {
    fn from(address: SocketAddr) -> Self {
        Self { first: address, last_port: address.port() }
    }
}

/// `192.0.2.100:30000-30999`, or `192.0.2.100:21` for one port.
impl fmt::Display for PortRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_single() { self.first.fmt(out) } else { write!(out, "{}-{}", self.first, self.last_port) }
    }
}

/// A text is no [`PortRange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseRangeError;

impl FromStr for PortRange {
    type Err = ParseRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((first, last_port)) = text.split_once('-') else {
            return text.parse::<SocketAddr>().map(Self::from).map_err(|_| ParseRangeError);
        };
        match (first.parse(), last_port.parse()) {
            (Ok(first), Ok(last_port)) => Self::new(first, last_port).ok_or(ParseRangeError),
            _ => Err(ParseRangeError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_read_as_it_is_printed() {
        for text in ["192.0.2.1:21", "192.0.2.1:1-65535", "[2001:db8::1]:80-81"] {
            assert_eq!(text.parse::<PortRange>().map(|range| range.to_string()).as_deref(), Ok(text));
        }
        for text in ["192.0.2.1", "192.0.2.1:81-80", "192.0.2.1:80-", "192.0.2.1:1-65536", "192.0.2.1:1-2-3"]
        {
            assert_eq!(text.parse::<PortRange>(), Err(ParseRangeError), "{text}");
        }
    }

    #[test]
    fn only_ranges_of_one_address_without_a_gap_are_merged() {
        let given = [
            "10.0.0.1:5-9",
            "10.0.0.2:10",
            "10.0.0.1:1-4",
            "10.0.0.1:6",
            "10.0.0.1:11-65535",
            "10.0.0.1:65535",
        ];
        let merged = PortRange::merge(given.map(|text| text.parse().unwrap()));
        let merged: Vec<String> = merged.iter().map(ToString::to_string).collect();
        assert_eq!(merged, ["10.0.0.1:1-9", "10.0.0.1:11-65535", "10.0.0.2:10"]);
    }
}

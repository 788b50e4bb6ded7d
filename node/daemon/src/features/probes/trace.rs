//! Derives the outcome of a probe from the points at which the kernel has logged it. Pure.

use std::net::{IpAddr, SocketAddr};

use cygnet_netlink::probes::Point;

use super::target::Outcome;
use crate::types::probes::{ProbePacket, Purpose, Stage};

/// `points`: each with the probe's destination there. `lacks_route`: whether this node has no route to an address.
pub(super) fn outcome(
    packet: &ProbePacket,
    points: &[(Point, SocketAddr)],
    lacks_route: impl Fn(IpAddr) -> bool,
) -> Outcome {
    let passed = |wanted: Point| points.iter().any(|(point, _)| *point == wanted);
    let is_redirected =
        |(point, to): &(Point, SocketAddr)| *point == Point::Prerouted && *to != packet.port.address;
    let is_proxied = packet.purpose == Purpose::Proxied;
    let stage = match packet.purpose {
        Purpose::Hop | Purpose::Walk if !passed(Point::Arrived) => return Outcome::Lost,
        Purpose::Hop => return Outcome::Passed,
        Purpose::Walk if passed(Point::Leaving) => return Outcome::Passed,
        Purpose::Walk => Stage::Output,
        _ if !passed(Point::Arrived) && passed(Point::Ingress) => Stage::Ingress,
        _ if !passed(Point::Arrived) => return Outcome::Lost,
        _ if is_proxied && points.iter().any(is_redirected) => Stage::Translation,
        _ if passed(Point::Leaving) => return Outcome::Lost,
        _ if passed(Point::SynAck) => return Outcome::Passed,
        _ if !passed(Point::Prerouted) => Stage::Prerouting,
        _ if !passed(Point::Routed) => Stage::Routing,
        _ if !passed(Point::Accepted) && is_proxied => Stage::Input,
        _ if !passed(Point::Accepted) => Stage::Forward,
        _ if passed(Point::Reset) => return Outcome::Passed,
        _ if packet.client.is_some_and(lacks_route) => Stage::RouteBack,
        _ if is_proxied && !packet.port.udp => Stage::Output,
        // The other probes get no response.
        _ => return Outcome::Passed,
    };
    Outcome::Stopped(stage)
}

//! Derives the outcome of a probe from the points at which the kernel has logged it. Pure.

use std::net::{IpAddr, SocketAddr};

use cygnet_netlink::netfilter::probes::Point;

use super::target::ProbeFate;
use crate::types::probes::{ProbePacket, Purpose, Stage};

/// `points`: each with the probe's destination there. `lacks_route`: whether this node has no route to an address.
/// `is_server`: whether an address is that of a configured server.
pub(super) fn outcome(
    packet: &ProbePacket,
    points: &[(Point, SocketAddr)],
    lacks_route: impl Fn(IpAddr) -> bool,
    is_server: impl Fn(SocketAddr) -> bool,
) -> ProbeFate {
    let passed = |wanted: Point| points.iter().any(|(point, _)| *point == wanted);
    let prerouted = points.iter().find(|(point, _)| *point == Point::Prerouted).map(|(_, to)| *to);
    let is_proxied = packet.purpose == Purpose::Proxied;
    let redirected = prerouted.filter(|to| is_proxied && *to != packet.port.address);
    let stage = match packet.purpose {
        Purpose::Hop | Purpose::Direct | Purpose::Walk if !passed(Point::Arrived) => return ProbeFate::Lost,
        Purpose::Hop | Purpose::Direct => return ProbeFate::Passed,
        Purpose::Walk if passed(Point::Leaving) => return ProbeFate::Passed,
        Purpose::Walk => Stage::Output,
        _ if !passed(Point::Arrived) && passed(Point::Ingress) => Stage::Ingress,
        _ if !passed(Point::Arrived) => return ProbeFate::Lost,
        // The kernel goes on forwarding for a moment after a service has changed to the proxy.
        _ if redirected.is_some_and(is_server) => return ProbeFate::Lost,
        _ if redirected.is_some() => Stage::Translation,
        _ if passed(Point::Leaving) => return ProbeFate::Lost,
        _ if passed(Point::SynAck) => return ProbeFate::Passed,
        _ if !passed(Point::Prerouted) => Stage::Prerouting,
        _ if !passed(Point::Routed) => Stage::Routing,
        _ if !passed(Point::Accepted) && is_proxied => Stage::Input,
        _ if !passed(Point::Accepted) => Stage::Forward,
        _ if passed(Point::Reset) => return ProbeFate::Passed,
        _ if packet.client.is_some_and(lacks_route) => Stage::RouteBack,
        _ if is_proxied && !packet.port.udp => Stage::Output,
        // The other probes get no response.
        _ => return ProbeFate::Passed,
    };
    ProbeFate::Stopped(stage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::probes::Port;

    #[test]
    fn only_another_programs_translation_stops_a_probe() {
        let (address, server) =
            (SocketAddr::from(([192, 0, 2, 100], 80)), SocketAddr::from(([10, 1, 0, 11], 80)));
        let packet = ProbePacket {
            id: 0,
            port: Port { address, udp: true },
            purpose: Purpose::Proxied,
            mac: [0; 6],
            tunnel: false,
            client: None,
            route_as: address,
            deliver_as: address.ip(),
            length: 0,
            is_established: false,
        };
        let translated_to = |to: SocketAddr| {
            let points =
                [Point::Arrived, Point::Prerouted, Point::Routed, Point::Accepted].map(|it| (it, to));
            outcome(&packet, &points, |_| false, |it| it == server)
        };
        assert_eq!(translated_to(address), ProbeFate::Passed);
        assert_eq!(translated_to(server), ProbeFate::Lost);
        assert_eq!(translated_to(SocketAddr::new(address.ip(), 81)), ProbeFate::Stopped(Stage::Translation));
    }
}

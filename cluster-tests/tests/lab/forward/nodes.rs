//! Two machines are balancers, servers and clients at once.

use std::io::{ErrorKind, Read};
use std::net::TcpStream;

use cygnet_lab::inside;

use super::*;

#[test]
fn connections_to_servers_on_the_nodes_outlive_moves_and_the_crash_of_the_other_node() -> Result<()> {
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        let mut text = cluster().text();
        for ((_, number), node) in SERVERS.iter().zip(1..=2) {
            text = text
                .replace(&format!("2.{number}:"), &format!("2.{node}:"))
                .replace(&format!("::{number}]"), &format!("::{node}]"));
        }
        BALANCERS.iter().try_for_each(|node| standing.serve(node, PORT))?;
        all.node("lb1")?.apply(&text)?;
        status_says(&all, "lb1", "OK ")?;
        connect(&mut standing)?;
        standing.connect("lb2", SocketAddr::new(VIP, PORT), 10)?;
        ensure!(
            BALANCERS.iter().all(|node| standing.by_server().contains_key(*node)),
            "{:?}",
            standing.by_server()
        );
        for (from, to) in [("lb1", "lb2"), ("lb2", "lb1")] {
            told(&all, from)?;
            both_on(&all, to)?;
        }
        told(&all, "lb1")?;
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        standing.finish_without("lb1").map(drop)
    })
}

#[test]
fn a_client_on_the_holder_is_notified_of_a_move_and_can_reconnect() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        let mut stream = inside::call("lb1", || Ok(TcpStream::connect((VIP, PORT))?))?;
        stream.set_read_timeout(Some(LIMIT))?;
        both_on(&all, "lb2")?;
        let error = stream.read_to_end(&mut Vec::new()).err().context("it was closed in order")?;
        ensure!(matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset), "{error}");
        until(LIMIT, "the address to leave lb1", || {
            Ok((!all.pair.lab.ip("lb1", "address show lo")?.contains(&VIP.to_string())).then_some(()))
        })?;
        standing.connect("lb1", SocketAddr::new(VIP, PORT), 10)?;
        all_told(&all, "lb2", 20)?;
        both_on(&all, "lb1")?;
        standing.finish().map(drop)
    })
}

#[test]
fn transparency_is_refused_for_a_server_on_a_node() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        let text = cluster().text().replace("192.0.2.21:", "192.0.2.2:");
        let refused = all
            .node("lb1")?
            .try_apply(&text.replace("forward = \"kernel\"", "forward = \"kernel\"\ntransparent = true"))?;
        ensure!(
            String::from_utf8_lossy(&refused.stderr).contains("server db1 runs on this node"),
            "{refused:?}"
        );
        Ok(())
    })
}

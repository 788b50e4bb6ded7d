//! Entries stay as long as the server has the connection, and no longer.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::sleep;

use cygnet_lab::inside;

use super::*;

#[test]
fn idle_and_half_closed_connections_outlast_conntrack_timeouts_and_dead_ones_expire() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        for node in BALANCERS {
            let timeouts = ["established", "close_wait"]
                .map(|name| format!("net.netfilter.nf_conntrack_tcp_timeout_{name}=6"));
            all.pair.lab.sysctl(node, &[&timeouts[0], &timeouts[1]])?;
        }
        let listener = inside::call("db1", || Ok(TcpListener::bind("0.0.0.0:6000")?))?;
        let service = format!(
            "[[service]]\nname = \"quiet\"\nforward = \"kernel\"\nlisten = [\"{VIP}:6000\"]\n\
             server = [{{ name = \"db1\", address = \"192.0.2.21:6000\" }}]\n"
        );
        all.node("lb1")?.apply(&(cluster().text() + &service))?;
        let connect = || {
            let client = inside::call(CLIENT, || Ok(TcpStream::connect((VIP, 6000))?))?;
            // The nodes connect too, to test the server.
            let is_client = |stream: &TcpStream| stream.peer_addr().is_ok_and(|peer| peer.ip() == VIP);
            anyhow::Ok((client, listener.incoming().flatten().find(is_client).context("no client")?))
        };
        let (idle, half_closed, upload, dead) = (connect()?, connect()?, connect()?, connect()?);
        all_told(&all, "lb1", 4)?;
        half_closed.0.shutdown(Shutdown::Write)?;
        upload.1.shutdown(Shutdown::Write)?;
        // The server's reset is lost.
        nft("db1", "add table ip loss; add chain ip loss out { type filter hook output priority 0; }")?;
        nft("db1", "add rule ip loss out tcp flags & rst == rst drop")?;
        socket2::SockRef::from(&dead.1).set_linger(Some(Duration::ZERO))?;
        drop(dead.1);
        sleep(Duration::from_secs(14));
        ensure!(all.node("lb1")?.json(&["status"])?["forward"]["connections"]["own"] == 3);
        for (mut receiver, mut sender) in [idle, half_closed, (upload.1, upload.0)] {
            sender.write_all(b"!")?;
            receiver.set_read_timeout(Some(LIMIT))?;
            receiver.read_exact(&mut [0])?;
        }
        Ok(())
    })
}

//! UDP flows from fixed ports leave a failed server that has no health check. ICMP has its default rate limit.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::thread::sleep;

use cygnet_lab::inside;

use super::*;

const FLOWS: u8 = 100;

struct Flows {
    _lab: (CygnetPair, Standing),
    clients: Vec<UdpSocket>,
    servers: Vec<UdpSocket>,
    has_responses: bool,
}

fn bind(node: &str, port: u16) -> Result<UdpSocket> {
    let socket = inside::call(node, || Ok(UdpSocket::bind(("0.0.0.0", port))?))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

impl Flows {
    fn start(has_responses: bool) -> Result<Self> {
        let (all, standing) = start()?;
        let servers = vec![bind("db1", 53)?, bind("db2", 53)?];
        let service = format!(
            "[[service]]\nname = 'names'\ntransport = 'udp'\nforward = 'kernel'\nlisten = ['{VIP}:53']\n\
             servers = ['192.0.2.21:53', '192.0.2.22:53']\n"
        );
        all.node("lb1")?.apply(&(cluster().text() + &service))?;
        let clients = (0..FLOWS).map(|_| bind(CLIENT, 0)).collect::<Result<_>>()?;
        Ok(Self { _lab: (all, standing), clients, servers, has_responses })
    }

    /// Sends a datagram in each flow. Returns, for each server, the flows that have reached it, with their sources.
    fn round(&self) -> Result<Vec<BTreeSet<(u8, SocketAddr)>>> {
        for (number, client) in (0..).zip(&self.clients) {
            client.send_to(&[number], (VIP, 53))?;
        }
        sleep(Duration::from_millis(200));
        let mut all = Vec::new();
        for server in &self.servers {
            let (mut reached, mut datagram) = (BTreeSet::new(), [0]);
            while let Ok((_, source)) = server.recv_from(&mut datagram) {
                reached.extend((datagram[0] < FLOWS).then_some((datagram[0], source)));
                if self.has_responses {
                    server.send_to(&datagram, source)?;
                }
            }
            all.push(reached);
        }
        Ok(all)
    }

    /// Takes the second server away, and waits until the first one has all flows.
    fn lose_second_server(mut self, hangs: bool) -> Result<()> {
        let before = self.round()?;
        ensure!(before.iter().all(|flows| !flows.is_empty()), "{before:?}");
        ensure!(self.round()? == before, "flows move without a failure");
        let _unread = self.servers.pop().filter(|_| hangs);
        let after = until(LIMIT, "all flows to reach the first server", || {
            if hangs {
                // Only new flows show that a server is silent.
                bind(CLIENT, 0)?.send_to(&[FLOWS], (VIP, 53))?;
            }
            Ok(self.round()?.pop().filter(|flows| flows.len() == usize::from(FLOWS)))
        })?;
        ensure!(before[0].is_subset(&after), "flows of the working server have ended");
        Ok(())
    }
}

#[test]
fn flows_leave_a_stopped_server() -> Result<()> {
    enter::lab(|| Flows::start(true)?.lose_second_server(false))
}

#[test]
fn one_way_flows_leave_a_stopped_server() -> Result<()> {
    enter::lab(|| Flows::start(false)?.lose_second_server(false))
}

#[test]
fn flows_leave_a_server_that_hangs() -> Result<()> {
    enter::lab(|| Flows::start(true)?.lose_second_server(true))
}

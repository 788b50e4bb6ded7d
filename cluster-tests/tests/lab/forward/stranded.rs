//! UDP flows from fixed ports leave a failed server that has no health check, and outlast its restart. Some tests repeat
//! that with the proxy. ICMP has its default rate limit.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::thread::sleep;

use cygnet_lab::inside;

use super::*;

const KERNEL: &str = "forward = 'kernel'";
const PROXY: &str = "";
const FLOWS: u8 = 100;

struct Flows {
    all: CygnetPair,
    _standing: Standing,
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
    fn start(path: &str, has_responses: bool) -> Result<Self> {
        let (all, standing) = start()?;
        let servers = vec![bind("db1", 53)?, bind("db2", 53)?];
        let service = format!(
            "[[service]]\nname = 'names'\ntransport = 'udp'\n{path}\nlisten = ['{VIP}:53']\n\
             servers = ['192.0.2.21:53', '192.0.2.22:53']\n"
        );
        all.node("lb1")?.apply(&(cluster().text() + &service))?;
        let clients = (0..FLOWS).map(|_| bind(CLIENT, 0)).collect::<Result<_>>()?;
        Ok(Self { all, _standing: standing, clients, servers, has_responses })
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
            while let Ok((length, source)) = server.recv_from(&mut datagram) {
                // The port test is empty.
                if length == 0 {
                    continue;
                }
                reached.extend((datagram[0] < FLOWS).then_some((datagram[0], source)));
                if self.has_responses {
                    server.send_to(&datagram, source)?;
                }
            }
            all.push(reached);
        }
        Ok(all)
    }

    /// Waits until the node shows the second server as down, or as not down.
    fn wait_for_second(&self, node: &str, is_down: bool) -> Result<()> {
        until(LIMIT, &format!("{node} to show is_down = {is_down}"), || {
            Ok((self.is_second_down(node)? == is_down).then_some(()))
        })
    }

    fn is_second_down(&self, node: &str) -> Result<bool> {
        let list = self.all.node(node)?.get("/v1/servers")?;
        let mut servers = list["servers"].as_array().context("servers")?.iter();
        Ok(!servers.find(|it| it["address"] == "192.0.2.22:53").context("the server")?["blacklisted_ms"]
            .is_null())
    }

    /// Restarts each server in turn. A flow with responses also keeps its source port.
    fn restart_in_turn(mut self) -> Result<()> {
        let before = self.round()?;
        ensure!(self.round()? == before && before.iter().all(|flows| !flows.is_empty()), "{before:?}");
        let numbers = |all: &[BTreeSet<(u8, SocketAddr)>]| -> Vec<Vec<u8>> {
            all.iter().map(|flows| flows.iter().map(|(number, _)| *number).collect()).collect()
        };
        for (position, node) in ["db1", "db2"].into_iter().enumerate() {
            self.servers.remove(position);
            for _ in 0..3 {
                self.round()?;
            }
            self.servers.insert(position, bind(node, 53)?);
            let after = until(LIMIT, "each flow to reach its own server", || {
                Ok(Some(self.round()?).filter(|after| numbers(after) == numbers(&before)))
            })?;
            ensure!(!self.has_responses || after == before, "flows have new source ports");
        }
        Ok(())
    }

    /// No flow reaches the stopped server any more, so only the nodes' own knowledge can keep it down, and bring it back.
    fn move_during_outage(mut self) -> Result<()> {
        self.lose_second_server(false)?;
        self.wait_for_second("lb2", true)?;
        self.all.node_mut("lb1")?.stop()?;
        both_on(&self.all, "lb2")?;
        ensure!(self.round()?[0].len() == usize::from(FLOWS), "the new holder loses datagrams");
        ensure!(self.is_second_down("lb2")?);
        let _returned = bind("db2", 53)?;
        self.wait_for_second("lb2", false)
    }

    /// Takes the second server away, and waits until the first one has all flows.
    fn lose_second_server(&mut self, hangs: bool) -> Result<()> {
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
    enter::lab(|| Flows::start(KERNEL, true)?.lose_second_server(false))
}

#[test]
fn one_way_flows_leave_a_stopped_server() -> Result<()> {
    enter::lab(|| Flows::start(KERNEL, false)?.lose_second_server(false))
}

#[test]
fn flows_leave_a_server_that_hangs() -> Result<()> {
    enter::lab(|| Flows::start(KERNEL, true)?.lose_second_server(true))
}

#[test]
fn a_rolling_restart_moves_no_forwarded_flow() -> Result<()> {
    enter::lab(|| Flows::start(KERNEL, true)?.restart_in_turn())
}

#[test]
fn forwarded_one_way_flows_return_after_a_restart() -> Result<()> {
    enter::lab(|| Flows::start(KERNEL, false)?.restart_in_turn())
}

#[test]
fn a_forwarded_server_stays_down_through_a_move_until_it_is_back() -> Result<()> {
    enter::lab(|| Flows::start(KERNEL, true)?.move_during_outage())
}

#[test]
fn a_rolling_restart_moves_no_proxied_flow() -> Result<()> {
    enter::lab(|| Flows::start(PROXY, true)?.restart_in_turn())
}

#[test]
fn proxied_one_way_flows_return_after_a_restart() -> Result<()> {
    enter::lab(|| Flows::start(PROXY, false)?.restart_in_turn())
}

#[test]
fn a_proxied_server_stays_down_through_a_move_until_it_is_back() -> Result<()> {
    enter::lab(|| Flows::start(PROXY, true)?.move_during_outage())
}

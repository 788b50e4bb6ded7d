//! Servers with host names.

use cygnet_lab::nameserver::NameServer;
use cygnet_lab::pair::WITNESS;

use super::*;

/// Where the name server is: no witness runs in this node.
const DNS: &str = "10.1.0.3";
/// A name is looked up every 5 s at least; the rest is for a busy machine.
const FOLLOWS: Duration = Duration::from_secs(40);

/// Waits until both nodes have the server of the name there.
fn is_at(all: &CygnetPair, address: &str) -> Result<()> {
    for node in BALANCERS {
        until(FOLLOWS, &format!("the name at {address} on {node}"), || {
            let shown = all.node(node)?.json(&["server", "list", "--service", "named"])?;
            Ok((shown["servers"][0]["address"] == format!("{address}:{PORT}")).then_some(()))
        })?;
    }
    // The rules follow within a moment.
    std::thread::sleep(Duration::from_millis(500));
    Ok(())
}

#[test]
fn new_clients_follow_the_servers_name_and_connected_ones_stay_also_when_the_holder_dies() -> Result<()> {
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        let mut dns = NameServer::start(WITNESS, DNS, "db A 192.0.2.21")?;
        let mut text = cluster().text();
        for (name, transport) in [("named", "tcp"), ("named-udp", "udp")] {
            text.push_str(&format!(
                "[[service]]\nname = \"{name}\"\ntransport = \"{transport}\"\nlisten = [\"{VIP}:5001\"]\nforward = \"kernel\"\n\
                 [[service.server]]\nname = \"db\"\naddress = \"db.lab.test:{PORT}\"\n"
            ));
        }
        all.node("lb1")?.apply(&format!("{text}[dns]\nnameservers = [\"{DNS}\"]\n"))?;
        let service = SocketAddr::new(VIP, 5001);
        is_at(&all, "192.0.2.21")?;
        // UDP flows would follow the name.
        standing.connect_with_flows(CLIENT, service, 2 * COUNT, 0)?;
        dns.set_records("db A 192.0.2.22")?;
        is_at(&all, "192.0.2.22")?;
        standing.connect(CLIENT, service, COUNT)?;
        let each = 2 * COUNT as usize;
        let clients = standing.by_server();
        ensure!(clients == [("db1".to_owned(), each), ("db2".to_owned(), each)].into(), "{clients:?}");
        all_told(&all, "lb1", 4 * COUNT)?;
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        standing.finish().map(drop)
    })
}

#[test]
fn a_machine_that_has_left_dns_is_drained_by_its_address_with_proxied_and_forwarded_sessions() -> Result<()> {
    enter::lab(|| {
        let (all, _servers) = start()?;
        let mut dns = NameServer::start(WITNESS, DNS, "db A 192.0.2.21")?;
        let mut text = ClusterSettings { preempt: false, ..ClusterSettings::default() }.text();
        for (name, port, keys) in [("named", 5001, "forward = \"kernel\""), ("proxied", 5002, "")] {
            text.push_str(&format!(
                "[[service]]\nname = \"{name}\"\nlisten = [\"{VIP}:{port}\"]\n{keys}\n\
                 [[service.server]]\nname = \"db\"\naddress = \"db.lab.test:{PORT}\"\n"
            ));
        }
        let lb1 = all.node("lb1")?;
        lb1.force_apply(&format!("{text}[dns]\nnameservers = [\"{DNS}\"]\n"))?;
        is_at(&all, "192.0.2.21")?;
        let mut clients =
            [open_idle(&all, SocketAddr::new(VIP, 5001))?, open_idle(&all, SocketAddr::new(VIP, 5002))?];
        dns.set_records("db A 192.0.2.22")?;
        is_at(&all, "192.0.2.22")?;

        let by_name =
            String::from_utf8(lb1.command(&["server", "drain", "db", "--yes", "--dry-run"])?.stdout)?;
        ensure!(by_name.contains("not included: 2 connections to 192.0.2.21"), "{by_name}");
        let unknown = lb1.command(&["server", "drain", "192.0.2.23", "--yes"])?;
        ensure!(!unknown.status.success(), "a machine without servers and connections: {unknown:?}");
        let waits = lb1.command(&["server", "drain", "192.0.2.21", "--yes", "--wait=1s"])?;
        ensure!(waits.status.code() == Some(7), "{waits:?}");
        lb1.json(&["server", "drain", "192.0.2.21", "--yes", "--move", "--wait=20s"])?;
        clients.iter_mut().try_for_each(|client| client.wait_end(LIMIT).map(drop))
    })
}

//! Direct return: servers respond directly to clients. The nodes share no state, because both send each packet to the
//! same server.

use super::*;

#[test]
fn direct_return_loses_no_connection_when_the_holder_dies() -> Result<()> {
    enter::lab(|| {
        let (mut all, _) = start()?;
        let addresses = [VIP, VIP6.parse()?];
        let mut standing = Standing::default();
        for (node, _) in SERVERS {
            let lab = &all.pair.lab;
            lab.sysctl(node, &["net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2"])?;
            lab.ip(node, &format!("address add {VIP}/32 dev lo"))?;
            lab.ip(node, &format!("address add {VIP6}/128 dev lo nodad"))?;
        }
        for (node, number) in SERVERS {
            // Health checks use the servers' own addresses.
            let own = [format!("192.0.2.{number}").parse()?, format!("fd00:2::{number}").parse()?];
            standing.serve_at(node, &[addresses, own].concat(), PORT)?;
        }
        let direct =
            cluster().text().replace("forward = \"kernel\"", "forward = \"kernel\"\ndirect_return = true");
        all.node("lb1")?.apply(&cluster().text().replacen("forward = \"kernel\"\n", "", 1))?;
        let _proxied = open_idle(&all, SocketAddr::new(VIP, PORT))?;
        let refused = all.node("lb1")?.try_apply(&direct)?;
        let error = String::from_utf8_lossy(&refused.stderr);
        ensure!(error.contains("resets the open connections of db, dns"), "{refused:?}");
        all.node("lb1")?.force_apply(&direct)?;
        until(LIMIT, "the bypassed connection to be closed", || {
            let counts = all.node("lb1")?.get("/v1/connections/counts")?;
            Ok(counts["servers"].as_array().is_some_and(Vec::is_empty).then_some(()))
        })?;
        // Clients of a server that goes up or down may be led to another one, so all are up before the first client comes, and the rules, which
        // follow the checks within a moment, know it.
        for node in BALANCERS {
            until(LIMIT, &format!("all servers to pass the checks of {node}"), || {
                let shown = all.node(node)?.json(&["server", "list"])?;
                let servers = shown["servers"].as_array().cloned().unwrap_or_default();
                let is_up = |server: &serde_json::Value| {
                    server["check"].is_null() || server["check"]["state"] == "up"
                };
                Ok(servers.iter().all(is_up).then_some(()))
            })?;
        }
        std::thread::sleep(Duration::from_secs(1));
        connect(&mut standing)?;
        let (clients, seen) = (standing.by_server(), standing.seen());
        ensure!(clients.len() == SERVERS.len(), "all servers have clients: {clients:?}");
        ensure!(seen == ["192.0.2.10".parse()?, "fd00:2::10".parse()?].into(), "servers see them: {seen:?}");
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        revive(&mut all, "lb1")?;
        both_on(&all, "lb1")?;
        standing.finish()?;
        let drain = all.node("lb1")?.command(&["server", "drain", "192.0.2.21", "--yes", "--wait=1s"])?;
        ensure!(drain.status.code() == Some(7), "uncounted connections keep a server busy: {drain:?}");
        Ok(())
    })
}

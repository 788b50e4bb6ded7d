//! Each connection that the kernel forwards gets one line in the log, on the node on which it ends, and an operator can end it.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};

use cygnet_lab::inside;
use serde_json::Value;

use super::*;

const LOGGED: u16 = 6000;

/// The log file that both nodes write to.
fn file() -> PathBuf {
    Path::new(enter::FILES).join("kernel.log")
}

fn read() -> String {
    std::fs::read_to_string(file()).unwrap_or_default()
}

/// Waits for a line in which this field has this value.
fn line(key: &str, value: &str) -> Result<Value> {
    let find = || read().lines().flat_map(serde_json::from_str::<Value>).find(|line| line[key] == value);
    until(LIMIT, &format!("a line with {value}"), || Ok(find())).with_context(read)
}

/// The configuration, and a service with a log and these keys.
fn with_log(keys: &str) -> String {
    format!(
        "{}[[service]]\nname = \"logged\"\n{keys}\nlog = {:?}\n\
         listen = [\"{VIP}:{LOGGED}\", \"[{VIP6}]:{LOGGED}\"]\n\
         server = [{{ name = \"four\", address = \"192.0.2.21:{LOGGED}\" }}, {{ name = \"six\", address = \"[fd00:2::21]:{LOGGED}\" }}]\n",
        cluster().text(),
        file()
    )
}

/// Adds that service, and waits until both kernels forward it.
fn forward_with_log(all: &CygnetPair, keys: &str) -> Result<()> {
    all.node("lb1")?.apply(&with_log(&format!("forward = \"kernel\"\n{keys}")))?;
    BALANCERS.into_iter().try_for_each(|node| {
        until(LIMIT, &format!("the rules on {node}"), || {
            Ok(nft(node, "list ruleset")?.contains("clients_logged").then_some(()))
        })
    })
}

/// Opens a socket in a node.
fn open_in<T: Send + 'static>(
    node: &str,
    open: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    let runtime = inside::runtime(node)?;
    Ok(runtime.block_on(runtime.spawn(async { open() }))??)
}

/// Both ends of a connection, after the client has sent 1,000 bytes.
fn both_ends(service: IpAddr, listener: &TcpListener) -> Result<[TcpStream; 2]> {
    let mut client = open_in(CLIENT, move || TcpStream::connect((service, LOGGED)))?;
    client.write_all(&[0; 1000])?;
    loop {
        let mut server = listener.accept()?.0;
        match server.read_exact(&mut [0; 1000]) {
            Ok(()) => return Ok([client, server]),
            // A node that waits for a CPU resets its connect test only after the kernel has completed the handshake.
            Err(error) if error.kind() == ErrorKind::ConnectionReset && client.take_error()?.is_none() => {}
            Err(error) => return Err(error).context("the first bytes at the server"),
        }
    }
}

/// The number that a node shows for the connection of a client.
fn number(all: &CygnetPair, node: &str, client: &TcpStream) -> Result<String> {
    let client = client.local_addr()?.to_string();
    until(LIMIT, &format!("{node} to list {client}"), || {
        let listed = all.node(node)?.get("/v1/connections")?;
        let row = listed["rows"].as_array().into_iter().flatten().find(|row| row["client"] == client);
        Ok(row.and_then(|row| row["id"].as_str()).map(str::to_owned))
    })
}

#[test]
fn each_connection_is_logged_once_with_one_id_wherever_it_ends() -> Result<()> {
    enter::lab(|| {
        let (mut all, _standing) = start()?;
        let listener = open_in("db1", || TcpListener::bind(("::", LOGGED)))?;
        forward_with_log(&all, "")?;
        for service in [VIP, VIP6.parse()?] {
            let id = number(&all, "lb1", &both_ends(service, &listener)?[0])?;
            let done = line("id", &id)?;
            ensure!(done["end"] == "done" && done["taken_over"] == false, "{done}");
            ensure!(
                done["bytes_in"].as_u64() > Some(1000) && done["bytes_out"].as_u64() < Some(1000),
                "{done}"
            );

            let ends = both_ends(service, &listener)?;
            let id = number(&all, "lb1", &ends[0])?;
            ensure!(all.node("lb1")?.json(&["connections", "close", &id])?["ended"] == 1);
            for mut end in ends {
                end.set_read_timeout(Some(LIMIT))?;
                let heard = end.read(&mut [0]).map_err(|error| error.kind());
                ensure!(heard == Err(ErrorKind::ConnectionReset), "{end:?}: {heard:?}");
            }
            ensure!(line("id", &id)?["end"] == "operator", "{}", read());
        }

        // It ends directly after the takeover, before lb2 has listed its kernel's table.
        let brief = both_ends(VIP, &listener)?;
        let brief_id = number(&all, "lb1", &brief[0])?;
        let mut ends = both_ends(VIP, &listener)?;
        let id = number(&all, "lb1", &ends[0])?;
        // The figures of `status` may still be those of the earlier connections.
        let entry = format!("sport={} dport={LOGGED} ", ends[0].local_addr()?.port());
        until(LIMIT, "the kernel of lb2 to have it", || {
            let table = in_node("lb2", "cat").arg("/proc/net/nf_conntrack").output()?.stdout;
            Ok(String::from_utf8(table)?.contains(&entry).then_some(()))
        })?;
        crash(&mut all, "lb1")?;
        until(LIMIT, "lb2 to have the address", || {
            Ok(all.pair.lab.holders(VIP)?.iter().any(|holder| holder == "lb2").then_some(()))
        })?;
        drop(brief);
        ensure!(line("id", &brief_id)?["taken_over"] == true, "{}", read());
        ensure!(number(&all, "lb2", &ends[0])? == id);
        ends[0].write_all(b"?")?;
        ends[1].read_exact(&mut [0])?;
        drop(ends);
        let moved = line("id", &id)?;
        ensure!(
            moved["end"] == "done" && moved["taken_over"] == true && moved["server"] == "four",
            "{moved}"
        );

        drop(listener);
        ensure!(open_in(CLIENT, || TcpStream::connect((VIP, LOGGED))).is_err());
        line("state", "SC")?;
        ensure!(read().lines().count() == 7, "{}", read());
        Ok(())
    })
}

#[test]
fn a_connection_is_logged_at_its_end_after_a_failed_close_or_a_service_change() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        let listener = open_in("db1", || TcpListener::bind(("::", LOGGED)))?;
        forward_with_log(&all, "")?;
        let mut ends = both_ends(VIP, &listener)?;
        let id = number(&all, "lb1", &ends[0])?;
        nft("lb1", "add table ip cygnet_close")?;
        let closed = all.node("lb1")?.command(&["connections", "close", &id])?;
        ensure!(String::from_utf8_lossy(&closed.stderr).contains("another program has made"), "{closed:?}");

        all.node("lb1")?.apply(&with_log(""))?;
        until(LIMIT, "the rules to lead no new client", || {
            Ok((!nft("lb1", "list ruleset")?.contains("clients_logged")).then_some(()))
        })?;
        ends[0].write_all(b"?")?;
        ends[1].read_exact(&mut [0])?;
        ensure!(number(&all, "lb1", &ends[0])? == id && read().is_empty(), "{}", read());
        drop(ends);
        let done = line("id", &id)?;
        ensure!(done["end"] == "done" && done["forward"] == "kernel", "{done}");
        Ok(())
    })
}

#[test]
fn a_udp_flow_is_logged_when_its_conntrack_entry_expires() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        all.pair.lab.sysctl("lb1", &["net.netfilter.nf_conntrack_udp_timeout=1"])?;
        forward_with_log(&all, "transport = \"udp\"")?;
        let server = open_in("db1", || UdpSocket::bind(("0.0.0.0", LOGGED)))?;
        let client = open_in(CLIENT, || UdpSocket::bind("0.0.0.0:0"))?;
        server.set_read_timeout(Some(LIMIT))?;
        client.connect((VIP, LOGGED))?;
        client.send(&[0; 100])?;
        server.send_to(&[0; 10], server.recv_from(&mut [0; 100])?.1)?;
        let done = line("service", "logged")?;
        // The byte counts include the IP and UDP headers.
        ensure!(done["bytes_in"] == 128 && done["bytes_out"] == 38 && done["server"] == "four", "{done}");
        Ok(())
    })
}

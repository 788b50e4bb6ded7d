//! Clients that only read, such as those of server-sent events, learn that their connection has ended with its address.
//! They send no packet to which the next holder could respond with a reset.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, inside, wait};

const SERVICE: SocketAddr = SocketAddr::new(VIP, 81);
const SERVER: &str = "10.1.0.11:9001";

fn cluster(more: &str) -> ClusterSettings {
    ClusterSettings { more: more.to_owned(), ..ClusterSettings::default() }
}

fn service(listen: SocketAddr) -> String {
    format!("[[service]]\nname = \"events\"\nlisten = [\"{listen}\"]\nservers = [\"{SERVER}\"]\n")
}

/// Starts a pair, and a server that sends one byte to each client and then stays silent.
fn start(more: &str) -> Result<CygnetPair> {
    let pair = Pair::build()?;
    let listener = inside::call("backend1", || Ok(TcpListener::bind(SERVER)?))?;
    thread::spawn(move || {
        let greeted =
            listener.incoming().flatten().filter(|mut stream: &TcpStream| stream.write_all(b"!").is_ok());
        greeted.collect::<Vec<_>>()
    });
    let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster(more))?;
    all.holder_is("lb1")?;
    all.redundant()?;
    Ok(all)
}

fn reader(service: SocketAddr) -> Result<TcpStream> {
    let connect = || inside::call(CLIENT, || Ok(TcpStream::connect(service)?));
    let mut stream = wait::until(LIMIT, "a connection", || Ok(connect().ok()))?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.read_exact(&mut [0])?;
    Ok(stream)
}

fn is_reset(mut reader: TcpStream) -> Result<()> {
    let result = reader.read(&mut [0]);
    ensure!(result.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset), "{result:?}");
    Ok(())
}

#[test]
fn a_stop_resets_the_readers_of_all_processes_with_and_without_a_standby() -> Result<()> {
    enter::lab(|| {
        let mut all = start(&service(SERVICE))?;
        let in_old = reader(SERVICE)?;
        let pid = all.node("lb1")?.json(&["upgrade"])?["to"]["pid"].to_string();
        let in_new = reader(SERVICE)?;
        all.redundant()?;
        ensure!(in_node("lb1", "kill").arg(pid).status()?.success());
        is_reset(in_old).context("in the old process")?;
        is_reset(in_new).context("after the move")?;

        all.holder_is("lb2")?;
        let alone = reader(SERVICE)?;
        all.node_mut("lb2")?.stop()?;
        is_reset(alone).context("without a standby")
    })
}

#[test]
fn the_readers_of_an_address_that_leaves_the_configuration_are_reset() -> Result<()> {
    enter::lab(|| {
        let listen: SocketAddr = "192.0.2.101:81".parse()?;
        let vip = "[[vip]]\nname = \"second\"\naddress = \"192.0.2.101\"\nprotocol = \"vrrp3\"\nid = 77\nmode = \"hold\"\n";
        let all = start(&format!("{vip}{}", service(listen)))?;
        let reader = reader(listen)?;
        // The node polls its addresses twice a second.
        thread::sleep(std::time::Duration::from_secs(1));
        all.node("lb1")?.force_apply(&cluster("").text())?;
        is_reset(reader)
    })
}

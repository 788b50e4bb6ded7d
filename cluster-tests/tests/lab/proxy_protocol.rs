//! Tests against the real HAProxy: as a server that requires a PROXY header, and as a balancer in front that sends one.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::process::Process;
use cygnet_lab::solo::{Solo, service};
use cygnet_lab::{enter, wait};
use socket2::{Domain, Socket, Type};

const FRONT: ([u8; 4], u16) = ([127, 0, 0, 1], 8000);
const SERVER: ([u8; 4], u16) = ([127, 0, 0, 1], 9001);
/// Where HAProxy listens as the balancer in front, with both versions of the header.
const IN_FRONT: [([u8; 4], u16); 2] = [([127, 0, 0, 1], 8101), ([127, 0, 0, 1], 8102)];
/// The client's source address; the node's own connections use 127.0.0.1.
const CLIENT: ([u8; 4], u16) = ([127, 0, 0, 9], 0);
/// Longer than anything here takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a HAProxy that responds with each client's source and destination address.
fn haproxy() -> Result<Process> {
    let in_front = IN_FRONT.iter().zip(["send-proxy", "send-proxy-v2"]).map(|(at, how)| {
        let (at, cygnet) = (SocketAddr::from(*at), SocketAddr::from(FRONT));
        format!("listen {how}\n    mode tcp\n    bind {at}\n    server cygnet {cygnet} {how}\n")
    });
    let text = format!(
        "defaults\n    mode http\n    timeout connect 3s\n    timeout client 30s\n    timeout server 30s\n\
         frontend told\n    bind {} accept-proxy\n    \
         http-request return status 200 content-type text/plain lf-string \"%[src] asks %[dst]:%[dst_port]\"\n",
        SocketAddr::from(SERVER)
    ) + &in_front.collect::<String>();
    let config = Path::new(enter::FILES).join("haproxy.conf");
    std::fs::write(&config, text)?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-f"]).arg(config);
    let process = Process::start("haproxy", command)?;
    for at in IN_FRONT.into_iter().chain([SERVER]) {
        wait::until(TEST_TIMEOUT, "HAProxy to listen", || Ok(TcpStream::connect(SocketAddr::from(at)).ok()))?;
    }
    Ok(process)
}

fn ask(at: ([u8; 4], u16)) -> Result<String> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from(CLIENT).into())?;
    socket.connect(&SocketAddr::from(at).into())?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn haproxy_learns_the_clients_address_and_passes_its_health_checks() -> Result<()> {
    enter::lab(|| {
        let _haproxy = haproxy()?;
        let keys = format!("listen = [\"{}\"]", SocketAddr::from(FRONT));
        let cluster = service(&keys, &[SocketAddr::from(SERVER).to_string()]);
        let solo =
            Solo::start(&format!("{cluster}proxy_protocol = true\n[service.check]\ntype = \"http\"\n"))?;
        wait::until(TEST_TIMEOUT, "HAProxy to be up", || {
            let shown = solo.json(&["server", "list"])?;
            Ok((shown["servers"][0]["check"]["state"] == "up").then_some(()))
        })?;
        let answer = ask(FRONT)?;
        ensure!(answer.ends_with("127.0.0.9 asks 127.0.0.1:8000"), "{answer:?}");
        solo.apply(&format!("{cluster}proxy_protocol = \"v1\"\n"))?;
        let answer = ask(FRONT)?;
        ensure!(answer.ends_with("127.0.0.9 asks 127.0.0.1:8000"), "{answer:?}");
        Ok(())
    })
}

#[test]
fn the_client_address_from_haproxy_is_passed_to_the_server() -> Result<()> {
    enter::lab(|| {
        let _haproxy = haproxy()?;
        let list = "[[acl]]\nname = \"in-front\"\nentries = [\"permit 127.0.0.1\"]\n";
        let keys = format!("listen = [\"{}\"]\naccept_proxy = \"in-front\"", SocketAddr::from(FRONT));
        let cluster = service(&keys, &[SocketAddr::from(SERVER).to_string()]);
        let _solo = Solo::start(&format!("{list}{cluster}proxy_protocol = true\n"))?;
        for (at, port) in IN_FRONT.into_iter().zip([8101, 8102]) {
            let answer = ask(at)?;
            ensure!(answer.ends_with(&format!("127.0.0.9 asks 127.0.0.1:{port}")), "{answer:?}");
        }
        Ok(())
    })
}

//! More flows to one server than it has source ports.

use std::net::{Ipv4Addr, UdpSocket};
use std::thread::{sleep, spawn};
use std::time::Instant;

use cygnet_lab::figures::figure;
use cygnet_lab::inside;

use super::*;

/// Requests that are sent before their responses are read.
const BATCH: u32 = 50;
const SECONDS: u32 = 15;

/// The pair with a service that has one server, which echoes requests if `responds`.
fn name_server(responds: bool) -> Result<(CygnetPair, Standing)> {
    let (all, standing) = start()?;
    let server = inside::call("db1", || Ok(UdpSocket::bind("0.0.0.0:53")?))?;
    server.set_read_timeout(Some(LIMIT))?;
    spawn(move || {
        let mut request = [0; 4];
        while let Ok((_, client)) = server.recv_from(&mut request) {
            let _ = responds.then(|| server.send_to(&request, client));
        }
    });
    let service = format!(
        "[[service]]\nname = \"names\"\ntransport = \"udp\"\nforward = \"kernel\"\nlisten = [\"{VIP}:53\"]\n\
         server = [{{ name = \"db1\", address = \"192.0.2.21:53\" }}]\n"
    );
    all.node("lb1")?.apply(&(cluster().text() + &service))?;
    for host in 200..220 {
        all.pair.lab.ip(CLIENT, &format!("address add 192.0.2.{host}/24 dev {FRONT}"))?;
    }
    Ok((all, standing))
}

/// Sends a request from an address and port of its own.
fn request(number: u32) -> Result<UdpSocket> {
    let from =
        (Ipv4Addr::new(192, 0, 2, 200 + u8::try_from(number % 20)?), 1024 + u16::try_from(number / 20)?);
    let socket = UdpSocket::bind(from)?;
    socket.send_to(&number.to_be_bytes(), (VIP, 53))?;
    Ok(socket)
}

/// `CYGNET_FLOWS` sets the flows a second.
#[test]
fn every_request_gets_its_own_response_at_thousands_of_new_flows_a_second() -> Result<()> {
    enter::alone(|| {
        cygnet_lab::repeat::forbid("the scenario checks that no response reaches another client");
        let rate: u32 = std::env::var("CYGNET_FLOWS").map_or(Ok(4000), |rate| rate.parse())?;
        let (all, _standing) = name_server(true)?;
        let start = Instant::now();
        inside::call(CLIENT, || {
            for first in (0..rate * SECONDS).step_by(BATCH as usize) {
                sleep((Duration::from_secs(first.into()) / rate).saturating_sub(start.elapsed()));
                let sockets = (first..first + BATCH).map(request).collect::<Result<Vec<_>>>()?;
                for (number, socket) in (first..).zip(sockets) {
                    let mut response = [0; 4];
                    socket.set_read_timeout(Some(LIMIT))?;
                    socket.recv(&mut response).with_context(|| format!("request {number}"))?;
                    ensure!(
                        response == number.to_be_bytes(),
                        "request {number} got another client's response"
                    );
                }
            }
            Ok(())
        })?;
        let reached = f64::from(rate * SECONDS) / start.elapsed().as_secs_f64();
        figure("new UDP flows to one server, none lost", &format!("{reached:.0} a second for {SECONDS} s"));
        status_says(&all, "lb1", "lb2 knows all")
    })
}

#[test]
fn the_status_warns_before_the_ports_run_out() -> Result<()> {
    enter::alone(|| {
        let (all, _standing) = name_server(false)?;
        inside::call(CLIENT, || (0..26_000).try_for_each(|number| request(number).map(drop)))?;
        status_says(&all, "lb1", "of 32256 UDP source ports for server 192.0.2.21:53 are in use")?;
        status_says(&all, "lb1", "OK ")
    })
}

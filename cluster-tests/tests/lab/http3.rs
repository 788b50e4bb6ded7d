//! HTTP/3 in a pair: upgrades, moves, `spread`, a crash, and closed ports. `make http3-check` has the real clients.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_http3_client::{Connection, ConnectionError, Connector, Error, Request, StreamId};
use cygnet_lab::identity::{Identity, Key, NAME};
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, inside, switch};

use super::probes::{firewall, wait_for};

const SERVER: (&str, &str) = ("backend1", "10.1.0.11:8090");

struct Site {
    all: CygnetPair,
    settings: ClusterSettings,
    /// Makes the server end its responses.
    has_ended: Arc<AtomicBool>,
}

fn line(number: usize) -> String {
    format!("{number:4999}\n")
}

/// Responds with numbered lines.
fn serve(mut stream: TcpStream, has_ended: &AtomicBool) -> Result<()> {
    BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    for number in (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
        stream.write_all(line(number).as_bytes())?;
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(stream.write_all(b"end")?)
}

impl Site {
    fn start(pair: Pair) -> Result<Self> {
        let (listener, has_ended) =
            (inside::call(SERVER.0, || Ok(TcpListener::bind(SERVER.1)?))?, Arc::<AtomicBool>::default());
        let flag = Arc::clone(&has_ended);
        std::thread::spawn(move || {
            for (stream, flag) in listener.incoming().flatten().zip(std::iter::repeat(flag)) {
                std::thread::spawn(move || serve(stream, &flag));
            }
        });
        let more = format!(
            "[[site]]\nnames = ['{NAME}']\nlisten = ['{VIP}:443']\nredirect_listen = []\nservers = ['{}']\n\
             tls.certificate = {:?}\nhttp.http3 = true\n",
            SERVER.1,
            Identity::make(Key::Ecdsa, Path::new(enter::FILES))?.joint_file
        );
        let settings = ClusterSettings { more, preempt: false, ..ClusterSettings::default() };
        Ok(Self {
            all: CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &settings)?,
            settings,
            has_ended,
        })
    }

    /// Ends the downloads, and checks each byte.
    fn finish(&self, downloads: impl IntoIterator<Item = Download>) -> Result<()> {
        self.has_ended.store(true, Ordering::Relaxed);
        for Download(mut connection, id) in downloads {
            let body = connection.wait(LIMIT, |connection| connection.response(id))?.body;
            let expected: String = (0..body.len() / line(0).len()).map(line).collect();
            ensure!(body == (expected + "end").as_bytes(), "wrong content of {} bytes", body.len());
        }
        Ok(())
    }
}

struct Download(Connection, StreamId);

impl Download {
    fn begin() -> Result<Self> {
        let start =
            || Ok(Connector::new()?.start(Ipv4Addr::UNSPECIFIED.into(), SocketAddr::new(VIP, 443), NAME)?);
        let mut connection = inside::call(CLIENT, start)?.establish(LIMIT)?;
        let id = connection.send(Request::get(NAME, "/").encode())?;
        connection.wait(LIMIT, |connection| connection.head(id))?;
        Ok(Self(connection, id))
    }

    /// Receives for longer than a former holder keeps the address on its interface.
    fn goes_on(&mut self) -> Result<(), Error> {
        let Self(connection, id) = self;
        match connection.wait(Duration::from_secs(3), |_| None) {
            Err(Error::Timeout) => {}
            other => return other,
        }
        let before = connection.received(*id);
        connection.wait(LIMIT, |connection| (connection.received(*id) > before).then_some(Ok(())))
    }
}

#[test]
fn a_download_survives_upgrades_and_a_switchover_behind_anti_spoofing() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        BALANCERS.iter().try_for_each(|node| switch::filter_sources(node, &[VIP]))?;
        let site = Site::start(pair)?;
        let (lb1, lb2) = (site.all.node("lb1")?, site.all.node("lb2")?);
        let of_old_process = Download::begin()?;
        lb1.json(&["upgrade"])?;
        let mut downloads = [of_old_process, Download::begin()?];
        let moved = &lb1.json(&["switchover", "--yes"])?["moved"][0];
        ensure!(moved["connections"] == 2, "{moved}");
        downloads[0].goes_on()?;
        lb2.json(&["upgrade"])?;
        downloads[1].goes_on()?;
        let listed = lb2.json(&["connections", "list"])?;
        ensure!(listed["rows"].as_array().is_some_and(|rows| rows.len() == 2), "{listed}");
        site.finish(downloads)
    })
}

#[test]
fn the_clients_of_a_crashed_holder_are_reset_with_their_next_packet() -> Result<()> {
    enter::lab(|| {
        let mut site = Site::start(Pair::build()?)?;
        let Download(mut connection, _) = Download::begin()?;
        site.all.node_mut("lb1")?.kill()?;
        site.all.holder_is("lb2")?;
        connection.acknowledge();
        let end = connection.wait::<()>(Duration::from_secs(10), |_| None);
        ensure!(matches!(end, Err(Error::Lost(ConnectionError::Reset))), "{end:?}");
        site.finish([Download::begin()?])
    })
}

#[test]
fn downloads_of_a_spread_address_survive_new_ports_and_a_drain() -> Result<()> {
    enter::lab(|| {
        let site = Site::start(Pair::build()?)?;
        let (lb1, vip_lines) = (site.all.node("lb1")?, "spread = 'source-port-hash'\n");
        lb1.apply(&ClusterSettings { vip_lines, ..site.settings.clone() }.text())?;
        let mut downloads = Vec::new();
        for node in BALANCERS {
            cygnet_lab::wait::until(LIMIT, &format!("a client on {node}"), || {
                downloads.push(Download::begin()?);
                Ok(lb1.json(&["connections", "list"])?["rows"].to_string().contains(node).then_some(()))
            })?;
        }
        for Download(connection, _) in &mut downloads {
            connection.rebind(inside::call(CLIENT, || Ok(UdpSocket::bind("0.0.0.0:0")?))?)?;
        }
        lb1.json(&["node", "drain", "--yes"])?;
        downloads[0].goes_on()?;
        site.finish(downloads)
    })
}

#[test]
fn closed_udp_ports_are_notes_on_both_nodes_and_move_no_address() -> Result<()> {
    enter::lab(|| {
        let site = Site::start(Pair::build()?)?;
        let (lb1, lb2) = (site.all.node("lb1")?, site.all.node("lb2")?);
        let mut download = Download::begin()?;
        firewall("lb2", "input", "udp dport 7303 drop")?;
        for node in [lb1, lb2] {
            wait_for(
                node,
                &["OK  active=lb1", "lb1 gets no response from lb2", "lb2 gets no response from lb1"],
            )?;
        }
        let moved = &lb1.json(&["switchover", "--yes"])?["moved"][0];
        ensure!(moved["breaks"].as_str().is_some_and(|why| why.contains("UDP 7303")), "{moved}");
        download.0.acknowledge();
        let end = download.goes_on();
        ensure!(matches!(end, Err(Error::Lost(ConnectionError::Reset))), "{end:?}");

        firewall("lb1", "input", "udp dport 443 drop")?;
        wait_for(lb2, &["OK  active=lb2", "HTTP/3: lb1 drops"])?;
        let planned = String::from_utf8(lb2.command(&["switchover", "--dry-run", "-o", "json"])?.stdout)?;
        ensure!(planned.contains("browsers use TCP"), "{planned}");
        firewall("lb2", "input", "udp dport 443 drop")?;
        wait_for(lb1, &["OK  active=lb2", "HTTP/3: lb2 drops"])?;
        Ok(())
    })
}

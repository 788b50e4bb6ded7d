//! A node with few file descriptors, which its TCP connections and UDP flows share.

use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::solo::Solo;
use cygnet_lab::{enter, wait};

const FILES_MAX: u32 = 640;
/// More than fit, of either kind.
const CLIENTS: usize = 220;

#[test]
fn connections_and_flows_together_leave_the_node_its_own_descriptors() -> Result<()> {
    enter::lab(|| {
        // The servers keep what arrives, and respond to nothing.
        let (tcp, _udp) = (TcpListener::bind("127.0.0.1:9001")?, UdpSocket::bind("127.0.0.1:9001")?);
        std::thread::spawn(move || tcp.incoming().take(2 * CLIENTS).collect::<Vec<_>>());
        let service = |transport: &str| {
            format!(
                "[[service]]\nname = \"{transport}\"\ntransport = \"{transport}\"\n\
                 listen = [\"127.0.0.1:8000\"]\nservers = [\"127.0.0.1:9001\"]\n"
            )
        };
        let solo = Solo::start_with_files(&(service("tcp") + &service("udp")), FILES_MAX)?;
        let open =
            || Ok::<_, anyhow::Error>(std::fs::read_dir(format!("/proc/{}/fd", solo.process.pid()))?.count());
        let (idle, mut clients) = (open()?, Vec::new());
        // More flows than the limit leave sockets in quarantine, too.
        for client in 0..3 * CLIENTS {
            UdpSocket::bind(format!("127.0.0.2:{}", 20_000 + client))?.send_to(b"x", "127.0.0.1:8000")?;
            std::thread::sleep(Duration::from_millis(1));
        }
        for _ in 0..CLIENTS {
            clients.push(TcpStream::connect("127.0.0.1:8000")?);
        }
        wait::until(Duration::from_secs(10), "the node to fill", || {
            Ok((open()? >= idle + 370).then_some(()))
        })?;
        wait::holds_for(Duration::from_secs(2), "the reserve to stay free", || Ok(open()? <= idle + 400))?;
        let servers = solo.json(&["server", "list"])?;
        let is_usable =
            |server: &serde_json::Value| matches!(server["health"].as_str(), Some("up" | "unchecked"));
        ensure!(servers["servers"].as_array().is_some_and(|all| all.iter().all(is_usable)), "{servers}");
        Ok(())
    })
}

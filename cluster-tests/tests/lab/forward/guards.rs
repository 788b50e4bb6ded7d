//! Runs each guard that the kernel applies over both transports and both families. The parser refuses the other guards.

use std::net::{TcpStream, UdpSocket};

use cygnet_lab::inside;

use super::*;

const OFFICE: &str = "[[acl]]\nname = 'office'\nentries = ['permit 10.0.0.0/8', 'deny all']\n";
/// Each guard, and how many connections of a client it admits.
const GUARDS: [(&str, usize); 2] = [("clients = 'office'", 0), ("client_rate = '1/1h'", 1)];
const TIMEOUT: Duration = Duration::from_millis(300);

fn connects(service: SocketAddr) -> Result<bool> {
    inside::call(CLIENT, || Ok(TcpStream::connect_timeout(&service, TIMEOUT).is_ok()))
}

fn gets_a_response(service: SocketAddr) -> Result<bool> {
    inside::call(CLIENT, || {
        let socket = UdpSocket::bind(if service.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.send_to(&[0; 4], service)?;
        Ok(socket.recv(&mut [0; 4]).is_ok())
    })
}

#[test]
fn each_guard_holds_in_the_kernel() -> Result<()> {
    enter::lab(|| {
        let (all, _standing) = start()?;
        let services = [SocketAddr::new(VIP, PORT), SocketAddr::new(VIP6.parse()?, PORT)];
        for (guard, limit) in GUARDS {
            for (transport, is_admitted) in [("TCP", connects as fn(_) -> _), ("UDP", gets_a_response)] {
                all.node("lb1")?.apply(&cluster().text())?;
                for service in services {
                    until(LIMIT, "a client without the guard", || Ok(is_admitted(service)?.then_some(())))?;
                }
                let guarded = cluster().text().replace("forward =", &format!("{guard}\nforward ="));
                all.node("lb1")?.apply(&(guarded + OFFICE))?;
                for service in services {
                    let attempts = (0..=limit).map(|_| is_admitted(service)).collect::<Result<Vec<_>>>()?;
                    if attempts.iter().all(|admitted| *admitted) {
                        cygnet_lab::repeat::forbid("a guard has admitted a client");
                        anyhow::bail!("{guard} is open at {service} over {transport}");
                    }
                }
            }
        }
        Ok(())
    })
}

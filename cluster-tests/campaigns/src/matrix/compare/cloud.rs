//! A mock of a cloud, which ignores ARP: the clients' route to the virtual address changes only through its API.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread::{sleep, spawn};
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::command;
use cygnet_lab::enter::FILES;
use cygnet_lab::pair::{BALANCERS, CLIENT, VIP, front_address};

/// The time that the API takes to assign the address to another node.
pub(super) const API_TIME: Duration = Duration::from_secs(15);

/// Assigns the address to lb1, and serves the API until the trial's process ends.
pub(super) fn start() -> Result<()> {
    let listener = UnixListener::bind(socket())?;
    let mut holder = BALANCERS[0];
    route_to(holder)?;
    spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            if let Err(error) = serve(stream, &mut holder) {
                eprintln!("the cloud's API: {error:#}");
            }
        }
    });
    Ok(())
}

/// The command line that assigns the address to `node`, and ends when that is done.
pub(super) fn assign_command(node: &str) -> String {
    format!("/usr/bin/curl -fsS --noproxy cloud.test --unix-socket {} http://cloud.test/{node}", socket())
}

fn socket() -> String {
    format!("{FILES}/cloud.sock")
}

fn serve(mut stream: UnixStream, holder: &mut &'static str) -> Result<()> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: String = lines.take_while(|line| !line.is_empty()).collect();
    let node = BALANCERS
        .into_iter()
        .find(|node| head.starts_with(&format!("GET /{node} ")))
        .context("no such node")?;
    if node != *holder {
        sleep(API_TIME);
        route_to(node)?;
        *holder = node;
    }
    Ok(stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?)
}

fn route_to(node: &str) -> Result<()> {
    let gateway = front_address(node).to_string();
    command::run("ip", &["-n", CLIENT, "route", "replace", &VIP.to_string(), "via", &gateway]).map(drop)
}

//! Thousands of connections that are silent while the address moves, and are all used afterwards.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE, VIP};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::CygnetPair;
use cygnet_netlink::netfilter::steer::{Effect, Neighbour, Steer};
use cygnet_netlink::network::kernel::LOOPBACK;
use cygnet_netlink::process::limits;
use cygnet_netlink::sockets::flows;
use cygnet_netlink::wire::Mac;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{drain, nothing_is_left, pair, switch};

/// The number of connections in the long run, even where no process may open so many files. Probers hold those that exceed this
/// process's limit. A balancer needs two files for each, so upgrades spread them over several of its processes.
const MANY: usize = 20_000;
/// Files of this process that are none of these connections.
const OTHER_FILES: usize = 500;
/// The number of connections in the short run.
const SOME: usize = 1_000;
/// The first client address, and the number of addresses. One address would not have enough ports.
const ADDRESSES: (u32, u32) = (0x0a80_0001, 200);
/// The number of connections that are opened or used concurrently.
const AT_ONCE: usize = 100;
/// The timeout for each connect and each response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for a move, including listing 20,000 connections and installing their rules.
const MOVE_MAX: Duration = Duration::from_secs(2);
/// ... and no more than this.
const LIST_AND_LOAD_MAX: Duration = Duration::from_millis(300);

type Connection = BufReader<TcpStream>;

async fn use_it(connection: &mut Connection) -> Result<()> {
    connection.get_mut().write_all(b"GET\n").await?;
    let mut line = String::new();
    connection.read_line(&mut line).await?;
    ensure!(line.starts_with("backend"), "{line:?}");
    Ok(())
}

async fn open(number: usize) -> Result<Connection> {
    let socket = TcpSocket::new_v4()?;
    let address = Ipv4Addr::from(ADDRESSES.0 + u32::try_from(number)? % ADDRESSES.1);
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((address, 0)))?;
    let mut connection = BufReader::with_capacity(128, socket.connect(SERVICE).await?);
    use_it(&mut connection).await?;
    Ok(connection)
}

/// Runs `work` on each input, several at a time. Returns the successful connections and the first error.
async fn each<I, F>(inputs: Vec<I>, work: impl Fn(I) -> F) -> (Vec<Connection>, Option<String>)
where
    F: Future<Output = Result<Connection>> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(AT_ONCE));
    let mut tasks = JoinSet::new();
    for input in inputs {
        let (places, work) = (Arc::clone(&places), work(input));
        tasks.spawn(async move {
            let _place = places.acquire_owned().await?;
            tokio::time::timeout(RESPONSE_TIMEOUT, work).await?
        });
    }
    let (mut well, mut failure) = (Vec::new(), None);
    for done in tasks.join_all().await {
        match done {
            Ok(connection) => well.push(connection),
            Err(error) => failure = failure.or(Some(format!("{error:#}"))),
        }
    }
    (well, failure)
}

/// Opens `count` connections through `lb1`.
fn open_all(all: &CygnetPair, clients: &Runtime, count: usize, files: usize) -> Result<Vec<Connection>> {
    let numbers: Vec<usize> = (0..count).collect();
    let mut connections = Vec::with_capacity(count);
    for part in numbers.chunks(files / 3) {
        if !connections.is_empty() {
            all.node("lb1")?.json(&["upgrade"])?;
        }
        let (more, failure) = clients.block_on(clients.spawn(each(part.to_vec(), open)))?;
        ensure!(more.len() == part.len(), "{} of {} were made: {failure:?}", more.len(), part.len());
        connections.extend(more);
    }
    all.redundant()?;
    Ok(connections)
}

/// Settings for `count` sessions that send a line now and then, and for one request.
fn sessions(count: usize) -> probe::Settings {
    probe::Settings {
        sessions: count,
        session_interval: Duration::from_millis(250),
        interval: RESPONSE_TIMEOUT * 60,
        ..probe::Settings::new(SERVICE)
    }
}

/// How long the kernel takes to list the connections of the address in `lb1`, and to load them into a set: one of the lab's own
/// namespace, which nothing goes through. The move does the same two things.
fn list_and_load(count: usize) -> Result<[Duration; 2]> {
    let listing = || {
        let begin = Instant::now();
        flows::of(&[VIP], 2 * MANY).map(|(found, _)| (found, begin.elapsed()))
    };
    let old_holder = inside::runtime("lb1")?;
    let (found, listed) = old_holder.block_on(old_holder.spawn_blocking(listing))??;
    ensure!(found.len() >= count, "the kernel lists {} connections, not {count}", found.len());
    let mut steer = Steer::open()?;
    steer.set([(
        VIP,
        Effect::Forward(Neighbour { address: VIP, mac: Mac::default(), interface: LOOPBACK }),
    )])?;
    let begin = Instant::now();
    steer.add_flows(&found)?;
    let loaded = begin.elapsed();
    steer.clear()?;
    Ok([listed, loaded])
}

#[test]
fn thousands_of_connections_survive_a_move() -> Result<()> {
    enter::lab(|| {
        limits::raise_open_files()?;
        let files = usize::try_from(limits::open_files()?.soft)?;
        let count = if is_benchmark() { MANY } else { SOME };
        let here = count.min(files.saturating_sub(OTHER_FILES));
        let all = pair()?;
        let elsewhere = Probe::start(CLIENT, &sessions(count - here))?;
        let clients = inside::runtime(CLIENT)?;
        let connections = open_all(&all, &clients, here, files)?;
        let [listed, loaded] = list_and_load(count)?;
        figure(&format!("{count} connections"), &format!("listed in {listed:.0?}, loaded in {loaded:.0?}"));
        ensure!(
            !is_benchmark() || listed + loaded < LIST_AND_LOAD_MAX,
            "listed in {listed:?}, loaded in {loaded:?}"
        );
        let begin = Instant::now();
        switch(&all, "lb1", "lb2")?;
        let took = begin.elapsed();
        all.holder_is("lb2")?;
        let left = drain(&all, "lb1")?.map(|drain| drain["left"].clone());
        ensure!(left == Some(count.into()), "{left:?} connections go on, not {count}");
        let begin = Instant::now();
        let again = |mut connection: Connection| async move {
            use_it(&mut connection).await?;
            Ok(connection)
        };
        let used = clients.spawn(each(connections, again));
        let (used, failure) = clients.block_on(used)?;
        let report = elsewhere.finish()?;
        let kept = report.sessions.iter().filter(|session| session.fate == "up").count();
        let lost = count - used.len() - kept;
        let what = format!("{count} idle connections, one move, all used afterwards");
        figure(
            &what,
            &format!("{lost} lost, the command took {took:.0?}, their use {:.0?}", begin.elapsed()),
        );
        ensure!(lost == 0, "{lost} of {count} are lost: {failure:?} {}", report.fates());
        ensure!(!is_benchmark() || took < MOVE_MAX, "the move took {took:?}");
        let _guard = clients.enter();
        drop(used);
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

//! Balancing by request under 200 clients, while a server is killed, one is drained, the address moves and a node is
//! upgraded. The clients never retry by themselves, so every failure shows.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings, get};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, inside, wait};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

const SERVICE: SocketAddr = SocketAddr::new(VIP, 81);
const CLIENTS: usize = 200;
const PAUSE: Duration = Duration::from_millis(150);
/// The name, the node and the address of each server.
const SERVERS: [(&str, &str, &str); 3] = [
    ("a", "backend1", "10.1.0.11:9001"),
    ("b", "backend2", "10.1.0.12:9001"),
    ("c", "backend2", "10.1.0.12:9002"),
];

/// The observations of all clients and servers.
#[derive(Default)]
struct Record {
    /// The ids of the POST requests that servers have received.
    posts: HashSet<String>,
    /// Violations of a promise.
    errors: Vec<String>,
    /// POST requests that got status 502.
    failed_posts: usize,
    /// How often a client with a cookie got another server than before.
    moved: usize,
    /// The responses by server, and by whether their client keeps cookies.
    served: BTreeMap<(String, bool), usize>,
    /// The responses of each client.
    rounds: BTreeMap<usize, usize>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Record>>);

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until every client has had three more responses, and fails after any error.
    fn settle(&self, step: &str) -> Result<()> {
        self.record().rounds.clear();
        wait::until(LIMIT, &format!("all clients to be served {step}"), || {
            let record = self.record();
            ensure!(record.errors.is_empty(), "{step}: {:?}", record.errors);
            Ok((record.rounds.values().filter(|rounds| **rounds >= 3).count() == CLIENTS).then_some(()))
        })
    }
}

/// The head and the body of the next message.
async fn message(stream: &mut BufReader<TcpStream>) -> Result<(String, String)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the connection has ended after {head:?}");
    }
    let mut body = vec![0; header(&head, "Content-Length").unwrap_or("0").parse()?];
    stream.read_exact(&mut body).await?;
    Ok((head, String::from_utf8(body)?))
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

/// A server that responds with its name and the request's id. Dropping the runtime kills it.
fn start_server(
    (name, node, address): (&'static str, &str, &'static str),
    shared: &Shared,
) -> Result<Runtime> {
    let (runtime, shared) = (inside::runtime(node)?, shared.clone());
    let listener = runtime.block_on(runtime.spawn(TcpListener::bind(address)))??;
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(name, BufReader::new(stream), shared.clone()));
        }
    });
    Ok(runtime)
}

async fn serve(name: &str, mut stream: BufReader<TcpStream>, shared: Shared) -> Result<()> {
    loop {
        let (head, _) = message(&mut stream).await?;
        if header(&head, "Upgrade").is_some() {
            stream.write_all(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: echo\r\n\r\n").await?;
            let (mut input, mut output) = tokio::io::split(stream);
            tokio::io::copy(&mut input, &mut output).await?;
            return Ok(());
        }
        let id = header(&head, "X-Id").context("a request without an id")?;
        if head.starts_with("POST") && !shared.record().posts.insert(id.to_owned()) {
            shared.record().errors.push(format!("POST {id} has arrived twice"));
        }
        // Some requests are in flight at any moment.
        sleep(Duration::from_millis(20)).await;
        let body = format!("{name} {id}");
        let status = if header(&head, "X-Fail") == Some(name) { "500 Broken" } else { "200 OK" };
        stream
            .write_all(
                format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
            )
            .await?;
    }
}

/// Sends requests until it is dropped; every third is a POST. Clients with an even number keep cookies.
async fn run_client(number: usize, shared: &Shared) -> Result<()> {
    let keeps_cookies = number.is_multiple_of(2);
    let (mut connection, mut cookie, mut last_server) = (None, String::new(), None);
    sleep(PAUSE * u32::try_from(number)? / u32::try_from(CLIENTS)?).await;
    for round in number.. {
        let mut stream = match connection.take() {
            Some(stream) => stream,
            None => BufReader::new(TcpStream::connect(SERVICE).await?),
        };
        let (id, is_post) = (format!("{number}-{round}"), round.is_multiple_of(3));
        let (method, end) = if is_post { ("POST", "Content-Length: 4\r\n\r\ndata") } else { ("GET", "\r\n") };
        let request = format!("{method} / HTTP/1.1\r\nHost: h\r\nX-Id: {id}\r\nCookie: {cookie}\r\n{end}");
        stream.write_all(request.as_bytes()).await?;
        let (head, body) = timeout(LIMIT, message(&mut stream)).await?.context(request)?;
        connection = (header(&head, "Connection") != Some("close")).then_some(stream);
        if let Some(value) = header(&head, "Set-Cookie").filter(|_| keeps_cookies) {
            value.split(';').next().unwrap_or_default().clone_into(&mut cookie);
        }
        if is_post && head.starts_with("HTTP/1.1 502 ") {
            shared.record().failed_posts += 1;
        } else {
            let server = body
                .strip_suffix(&format!(" {id}"))
                .with_context(|| format!("{method} {id}: {head}{body}"))?;
            let has_moved = last_server.replace(server.to_owned()).is_some_and(|last| last != server);
            let mut record = shared.record();
            record.moved += usize::from(keeps_cookies && has_moved);
            *record.served.entry((server.to_owned(), keeps_cookies)).or_default() += 1;
            *record.rounds.entry(number).or_default() += 1;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

struct Tunnel(BufReader<TcpStream>);

impl Tunnel {
    fn open(clients: &Runtime) -> Result<Self> {
        clients.block_on(clients.spawn(async {
            let mut stream = BufReader::new(TcpStream::connect(SERVICE).await?);
            stream
                .write_all(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
                .await?;
            let (head, _) = timeout(LIMIT, message(&mut stream)).await??;
            ensure!(head.starts_with("HTTP/1.1 101 "), "{head}");
            Ok(Self(stream))
        }))?
    }

    /// Checks that the tunnel still works, and closes it.
    fn finish(mut self, clients: &Runtime) -> Result<()> {
        clients.block_on(clients.spawn(async move {
            self.0.write_u8(b'!').await?;
            ensure!(timeout(LIMIT, self.0.read_u8()).await?? == b'!');
            Ok(())
        }))?
    }
}

fn cluster() -> ClusterSettings {
    let mut more = format!(
        "[[service]]\nname = \"pages\"\nlisten = [\"{SERVICE}\"]\nconnect_timeout = \"2s\"\n\
         http = {{ balance = \"request\", cookie = \"lb\", pool_timeout = \"1m\" }}\n"
    );
    for (name, _, address) in SERVERS {
        more.push_str(&format!("[[service.server]]\nname = \"{name}\"\naddress = \"{address}\"\n"));
    }
    // A long interval, so that a loaded machine does not move the address by itself.
    ClusterSettings { preempt: false, more, ..ClusterSettings::default() }
}

/// A new connection, and the body of the response to one GET on it.
fn fetch(clients: &Runtime) -> Result<(BufReader<TcpStream>, String)> {
    clients.block_on(clients.spawn(async {
        let mut stream = BufReader::new(TcpStream::connect(SERVICE).await?);
        stream.write_all(b"GET / HTTP/1.1\r\nHost: h\r\nX-Id: 1\r\n\r\n").await?;
        let (_, body) = timeout(LIMIT, message(&mut stream)).await??;
        Ok((stream, body))
    }))?
}

fn run(all: &CygnetPair, node: &str, args: &[&str]) -> Result<()> {
    let done = all.node(node)?.command(args)?;
    ensure!(done.status.success(), "{args:?}: {done:?}");
    Ok(())
}

#[test]
fn no_request_is_lost_repeated_or_mixed_up_while_servers_and_nodes_change() -> Result<()> {
    enter::once(|| {
        let (pair, shared) = (Pair::build()?, Shared::default());
        let mut servers =
            SERVERS.into_iter().map(|server| start_server(server, &shared)).collect::<Result<Vec<_>>>()?;
        let all = CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &cluster())?;
        let clients = inside::runtime(CLIENT)?;
        for number in 0..CLIENTS {
            let shared = shared.clone();
            clients.spawn(async move {
                if let Err(error) = run_client(number, &shared).await {
                    shared.record().errors.push(format!("client {number}: {error:#}"));
                }
            });
        }
        shared.settle("at the start")?;
        ensure!(shared.record().moved == 0);
        ensure!(shared.record().failed_posts == 0);

        drop(servers.pop());
        shared.settle("after the kill")?;
        let after_kill = {
            let mut record = shared.record();
            ensure!(record.moved > 0, "the killed server had no client");
            (std::mem::take(&mut record.moved), std::mem::take(&mut record.failed_posts))
        };
        println!("after the kill: {after_kill:?} clients moved and POST requests failed");

        run(&all, "lb1", &["server", "drain", "pages", "b"])?;
        shared.settle("during the drain")?;
        shared.record().served.clear();
        shared.settle("after the drain")?;
        let served = shared.record().served.keys().cloned().collect::<Vec<_>>();
        ensure!(served == [("a".into(), false), ("a".into(), true), ("b".into(), true)], "{served:?}");

        let waited = all.node("lb1")?.command(&["server", "drain", "pages", "b", "--wait=1s"])?;
        let said = String::from_utf8_lossy(&waited.stderr);
        ensure!(!waited.status.success() && said.contains("still send requests through lb1"), "{waited:?}");

        let tunnel = Tunnel::open(&clients)?;
        // Like a client's pool, this connection does not notice that it is closed.
        let (_forgotten, _) = fetch(&clients)?;
        run(&all, "lb1", &["switchover", "--to", "lb2", "--yes"])?;
        wait::until(LIMIT, "all clients but the tunnel to leave lb1", || {
            let done = all.node("lb1")?.command(&["connections", "remaining", "-o", "json"])?;
            Ok((serde_json::from_slice::<Value>(&done.stdout)?["drains"][0]["left"] == 1).then_some(()))
        })?;
        tunnel.finish(&clients)?;
        // An upgrade is refused while the move has connections.
        wait::until(LIMIT, "the end of the move", || {
            Ok(get("lb2", "/v1/status")?["vips"][0]["moved"]["sends_on"].is_null().then_some(()))
        })?;
        shared.settle("after the move")?;

        let tunnel = Tunnel::open(&clients)?;
        run(&all, "lb2", &["upgrade"])?;
        wait::until(LIMIT, "all clients but the tunnel to leave the old process", || {
            Ok((get("lb2", "/v1/status")?["before"][0]["connections"] == 1).then_some(()))
        })?;
        tunnel.finish(&clients)?;
        wait::until(LIMIT, "the old process to end", || {
            Ok(get("lb2", "/v1/status")?["before"].is_null().then_some(()))
        })?;
        shared.settle("after the upgrade")?;

        let record = shared.record();
        ensure!(
            record.failed_posts == 0,
            "{} POST requests failed without a dead server",
            record.failed_posts
        );
        ensure!(record.moved == 0, "{} clients lost their server in spite of their cookie", record.moved);
        Ok(())
    })
}

#[test]
fn a_request_on_a_pooled_connection_to_an_unplugged_machine_goes_to_another_server() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let (shared, clients) = (Shared::default(), inside::runtime(CLIENT)?);
        let _servers = [start_server(SERVERS[0], &shared)?, start_server(SERVERS[1], &shared)?];
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster())?;
        // Each of the two workers gets a connection to both servers.
        let served = (0..40).map(|_| Ok(fetch(&clients)?.1)).collect::<Result<HashSet<_>>>()?;
        ensure!(served.len() == 2, "{served:?}");
        all.pair.lab.ip("backend2", "link set eth0 down")?;
        for _ in 0..2 {
            let (_, body) = fetch(&clients)?;
            ensure!(body == "a 1", "{body}");
        }
        Ok(())
    })
}

#[test]
fn a_server_that_responds_with_errors_shows_on_the_standby_until_it_is_drained() -> Result<()> {
    enter::lab(|| {
        let (pair, shared) = (Pair::build()?, Shared::default());
        let _servers =
            SERVERS.into_iter().map(|server| start_server(server, &shared)).collect::<Result<Vec<_>>>()?;
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster())?;
        let is_reported = || {
            let status = get("lb2", "/v1/status")?;
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let what = conditions.find(|it| it["kind"] == "server-errors").map(|it| it["what"].to_string());
            Ok::<_, anyhow::Error>(
                what.is_some_and(|what| what.contains("the only client fails at server b: status 5")),
            )
        };
        let url = format!("http://{SERVICE}/[1-9]");
        // The client takes a minute to become a regular.
        wait::until(LIMIT * 6, "the condition", || {
            in_node(CLIENT, "curl").args(["-s", "-H", "X-Id: 1", "-H", "X-Fail: b", &url]).output()?;
            Ok(is_reported()?.then_some(()))
        })?;
        let counts = get("lb2", "/v1/responses")?["counts"].clone();
        let (total, server) = (&counts[0], &counts[1]);
        ensure!(total["server"].is_null() && server["server"] == "b", "{counts}");
        ensure!(total["by_class"][4] == server["by_class"][4] && server["by_class"][1] == 0, "{counts}");
        run(&all, "lb2", &["server", "drain", "pages", "b"])?;
        wait::until(LIMIT, "its end", || Ok((!is_reported()?).then_some(())))
    })
}

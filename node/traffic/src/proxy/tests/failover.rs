use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicUsize;

use cygnet_config::model::{Check, CheckKind, SendExpect, WhenNone};
use socket2::{Domain, Socket, Type};

use super::*;
use crate::observer::Observer;
use crate::plan::Admission;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusing_server_is_skipped_and_blacklisted() {
    let dead = nobody();
    let mut stand = Stand::new(&[dead, named("good").await]);
    stand.service().blacklist = 2 * SAFE_TIMEOUT;
    stand.apply();
    for _ in 0..10 {
        assert_eq!(stand.ask().await.unwrap(), "good");
    }
    let server = stand.server_stats(0);
    assert_eq!(
        (server.failed, server.connected, server.connections),
        (1, 0, 0),
        "tried once, then left alone"
    );
    assert!(server.blacklisted_ms.is_some());
    assert_eq!(stand.stats().failovers, 1);
    assert_eq!(stand.events_with("server s0"), 1);
    backend_at(dead, |stream| tell(stream, "back")).await;
    until("its time is over", || stand.server_stats(0).blacklisted_ms == Some(0)).await;
    let answers = [stand.ask().await.unwrap(), stand.ask().await.unwrap()];
    assert!(answers.contains(&"back".to_owned()), "{answers:?}");
    assert_eq!(stand.server_stats(0).blacklisted_ms, None);
    assert_eq!(stand.events_with("accepts connections again"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_start_applies_to_undrained_and_added_servers_but_not_initial_ones() {
    let mut stand = Stand::new(&[named("s0").await, named("s1").await]);
    stand.service().slow_start = Some(Duration::from_secs(3_600));
    let starting = |stand: &Stand| stand.stats().servers.iter().map(|at| at.starting).collect::<Vec<_>>();
    stand.apply();
    assert_eq!(starting(&stand), [None, None], "the balancer has started, not they");
    stand.drained = vec!["s1"];
    stand.apply();
    let turned = stand.workers.now();
    until("it is seen", || stand.workers.turned().all(|at| at > turned + Duration::from_millis(300))).await;
    assert_eq!(starting(&stand), [None, None], "it gets nobody");
    stand.drained.clear();
    let more = Server::new("s2", named("s2").await);
    stand.service().servers.push(more);
    stand.apply();
    assert_eq!(starting(&stand), [None, Some(1), Some(1)]);
    let mut first = 0;
    for _ in 0..20 {
        first += usize::from(stand.ask().await.unwrap() == "s0");
    }
    assert!(first > 15, "{first} of 20, not the third that it would have otherwise");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_another_server_waits_for_one_that_restarts() {
    let restarting = nobody();
    let mut stand = Stand::new(&[restarting]);
    stand.service().connect_retry = Duration::from_secs(60);
    stand.apply();
    let client = stand.connect().await;
    until("it has retried", || stand.server_stats(0).failed >= 2).await;
    backend_at(restarting, |stream| tell(stream, "back")).await;
    assert_eq!(ask(client).await.unwrap(), "back");
    assert_eq!((stand.stats().refused, stand.stats().failovers), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_end_at_their_timeout_or_when_the_server_is_down() {
    for (retry, admission) in
        [(SAFE_TIMEOUT, Admission::Open), (Duration::from_secs(3_600), Admission::LastResort)]
    {
        let mut stand = Stand::new(&[nobody()]);
        stand.service().connect_retry = retry;
        stand.apply();
        let client = stand.connect().await;
        until("it has retried", || stand.server_stats(0).failed >= 2).await;
        stand.workers.plan().services[0].servers[0].state.set_admission(admission);
        assert!(ask(client).await.is_err());
        assert_eq!(stand.stats().refused, 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_waits_for_a_pending_check_and_gets_the_server_that_it_admits() {
    let mut stand = Stand::new(&[named("replica").await, named("primary").await]);
    stand.service().connect_retry = Duration::from_millis(1);
    stand.apply();
    let plan = stand.workers.plan();
    let servers = &plan.services[0].servers;
    servers.iter().for_each(|server| server.state.set_admission(Admission::Pending));
    let client = stand.connect().await;
    until("it is accepted", || stand.stats().accepted == 1).await;
    // The wait outlasts `connect_retry`.
    tokio::time::sleep(Duration::from_millis(400)).await;
    servers[1].state.set_admission(Admission::Open);
    assert_eq!(ask(client).await.unwrap(), "primary");
}

/// A server whose queue is full: it neither accepts nor refuses.
fn paused() -> (SocketAddr, Vec<Socket>) {
    let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let address = own_address();
    listener.bind(&address.into()).unwrap();
    listener.listen(0).unwrap();
    let mut sockets = vec![listener];
    for _ in 0..4 {
        let filler = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        filler.set_nonblocking(true).unwrap();
        let _ = filler.connect(&address.into());
        sockets.push(filler);
    }
    (address, sockets)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_server_is_skipped_after_the_connect_timeout() {
    let (silent, _sockets) = paused();
    let mut stand = Stand::new(&[silent, named("good").await]);
    stand.service().connect_timeout = Duration::from_millis(200);
    stand.apply();
    let start = Instant::now();
    assert_eq!(stand.ask().await.unwrap(), "good");
    assert!(start.elapsed() >= Duration::from_millis(200));
    assert_eq!(stand.ask().await.unwrap(), "good");
    assert_eq!(stand.server_stats(0).failed, 1, "the others do not wait for it again");
    assert_eq!(stand.events_with("no answer within 200ms"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_end_can_word_failure_messages_itself() {
    let (silent, _sockets) = paused();
    let mut stand = Stand::new(&[nobody(), silent, named("good").await]);
    stand.registry = Registry::new(2).observed_by(Arc::new(Laconic));
    stand.service().connect_timeout = Duration::from_millis(200);
    stand.apply();
    // At the latest the third starts with the first server.
    for _ in 0..3 {
        assert_eq!(stand.ask().await.unwrap(), "good");
    }
    assert_eq!(stand.events_with("s0: connection refused"), 1);
    assert_eq!(stand.events_with("s1: timed out"), 1);
}

/// A front end whose messages are short.
#[derive(Debug)]
struct Laconic;

impl Observer for Laconic {
    fn opened(&self, _: usize, _: SocketAddr) {}

    fn wants_chunks(&self) -> bool {
        false
    }

    fn chunk(&self, _: SocketAddr, _: usize, _: &[u8]) {}

    fn closed(&self, _: usize, _: SocketAddr, _: Option<usize>, _: u64, _: u64) {}

    fn blacklisting(&self, server: &str, error: &io::Error) -> Option<String> {
        Some(format!("{server}: {}", error.kind()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_all_fail_the_client_is_reset_and_a_server_that_returns_serves_at_once() {
    let (first, second) = (nobody(), nobody());
    let stand = Stand::running(&[first, second]);
    let start = Instant::now();
    for n in 1..=3 {
        assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(stand.stats().refused, n);
        assert_eq!(stand.server_stats(0).failed, n, "blacklisted ones are tried at last");
    }
    let lines = stand.events_with("no server is left; 2 failed");
    // One message a second.
    assert!((1..=1 + start.elapsed().as_secs() as usize).contains(&lines), "{lines} lines");
    backend_at(second, |stream| tell(stream, "back")).await;
    assert_eq!(stand.ask().await.unwrap(), "back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_when_none_refuse_a_returning_server_gets_no_client_before_a_check() {
    let server = nobody();
    let mut stand = Stand::new(&[server]);
    stand.service().when_none = WhenNone::Refuse;
    stand.service().check = Some(Box::new(Check::new(CheckKind::Tcp(SendExpect::default()))));
    stand.apply();
    assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    backend_at(server, |stream| tell(stream, "another role")).await;
    assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(stand.server_stats(0).failed, 1, "nobody was sent there again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_source_address_clients_are_refused_with_the_reason() {
    let reached = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reached);
    let server = backend(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        std::future::ready(())
    })
    .await;
    let stand = Stand::new(&[server]);
    let plan = stand.registry.plan(&stand.config, &stand.clients, &|_, _| Admin::Ready, &|_, _| {
        Err("every address on the route is virtual".into())
    });
    stand.workers.apply(&Arc::new(plan)).unwrap();
    assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(stand.events_with("1 without a source address (every address on the route is virtual)"), 1);
    assert_eq!(reached.load(Ordering::Relaxed), 0);
    assert_eq!(
        stand.server_stats(0).source_missing.as_deref(),
        Some("every address on the route is virtual")
    );
}

/// A server that sends its name at once and keeps the connection open.
async fn holding(name: &'static str) -> SocketAddr {
    backend(move |mut stream| async move {
        stream.write_all(name.as_bytes()).await.unwrap();
        let _ = stream.read(&mut [0; 1]).await;
    })
    .await
}

/// The server's name, or `None` when refused.
async fn greeting(stream: &mut TcpStream) -> Option<String> {
    let mut name = [0; 2];
    stream.read_exact(&mut name).await.ok()?;
    String::from_utf8(name.to_vec()).ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_a_server_holds_over_all_workers() {
    let mut stand = Stand::new(&[holding("s0").await, holding("s1").await]);
    stand.server(0).max = 3;
    stand.server(1).max = 4;
    stand.apply();
    let mut streams = Vec::new();
    for _ in 0..40 {
        let listen = stand.listen;
        streams.push(tokio::spawn(async move {
            // The refusal may arrive before the client's call returns.
            let mut stream = TcpStream::connect(listen).await.ok()?;
            Some((greeting(&mut stream).await?, stream))
        }));
    }
    let (mut served, mut refused) = (Vec::new(), 0);
    for stream in streams {
        match stream.await.unwrap() {
            Some(client) => served.push(client),
            None => refused += 1,
        }
    }
    let of = |name: &str| served.iter().filter(|(served, _)| served == name).count();
    assert_eq!((of("s0"), of("s1"), refused), (3, 4, 33));
    let clients = || stand.workers.stats().workers.iter().map(|worker| worker.connections).sum::<usize>();
    until("the refused are gone", || clients() == 7).await;
    served.retain(|(name, _)| name != "s0");
    until("the places are free again", || stand.server_stats(0).connections == 0).await;
    let mut next = stand.connect().await;
    assert_eq!(greeting(&mut next).await.as_deref(), Some("s0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sticky_client_gets_the_same_server_on_every_worker() {
    let mut stand = Stand::new(&[named("s0").await, named("s1").await, named("s2").await]);
    stand.service().sticky = Some(Duration::from_secs(60));
    stand.apply();
    let mut servers: HashMap<IpAddr, HashSet<String>> = HashMap::new();
    for round in 0..12u8 {
        for n in 0..6u8 {
            let client = IpAddr::from([127, 9, 9, n + 1]);
            let answer = ask(stand.connect_from(client).await).await.unwrap();
            servers.entry(client).or_default().insert(answer);
            assert_eq!(servers[&client].len(), 1, "round {round}: {client} saw {:?}", servers[&client]);
        }
    }
    let all: HashSet<_> = servers.values().flatten().collect();
    assert_eq!(all.len(), 3, "new clients are spread");
    assert!(stand.workers.stats().workers.iter().all(|worker| worker.accepted > 0), "both workers took part");
    assert_eq!(stand.clients.len(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_client_that_opens_many_connections_at_once_is_bound_to_one_server() {
    let mut stand = Stand::new(&[named("s0").await, named("s1").await, named("s2").await]);
    stand.service().sticky = Some(Duration::from_secs(60));
    stand.apply();
    for n in 1..=10u8 {
        let contended = stand.clients.contended();
        let mut tasks = Vec::new();
        for _ in 0..8 {
            tasks.push(tokio::spawn(ask(stand.connect_from([127, 9, 8, n].into()).await)));
        }
        let mut answers = HashSet::new();
        for task in tasks {
            answers.insert(task.await.unwrap().unwrap());
        }
        // A worker does not wait for another one that was descheduled while it wrote the client's entry; that
        // is counted.
        let may_differ = stand.clients.contended() > contended;
        assert!(answers.len() == 1 || may_differ, "client {n}: {answers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_server_keeps_its_remembered_clients_and_gets_no_others() {
    let mut stand = Stand::new(&[named("s0").await, named("s1").await]);
    stand.service().sticky = Some(Duration::from_secs(60));
    stand.apply();
    let (old, new) = (IpAddr::from([127, 9, 7, 1]), IpAddr::from([127, 9, 7, 2]));
    assert_eq!(ask(stand.connect_from(old).await).await.unwrap(), "s0");
    stand.drained = vec!["s0"];
    stand.apply();
    for _ in 0..4 {
        assert_eq!(ask(stand.connect_from(old).await).await.unwrap(), "s0");
        assert_eq!(ask(stand.connect_from(new).await).await.unwrap(), "s1");
    }
    assert!(stand.server_stats(0).drained);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_whose_server_died_is_remembered_with_the_next_one() {
    let dead = nobody();
    let mut stand = Stand::new(&[dead, named("s1").await, named("s2").await]);
    stand.service().sticky = Some(Duration::from_secs(60));
    stand.apply();
    let unix = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    stand.clients.insert_remote([("web", LOOPBACK, "s0", u32::try_from(unix).unwrap())]);
    let first = stand.ask().await.unwrap();
    for _ in 0..5 {
        assert_eq!(stand.ask().await.unwrap(), first);
    }
    assert_eq!(stand.server_stats(0).failed, 1);
    let told = stand.clients.changes(100);
    assert_eq!(told.len(), 1);
    assert_eq!(*told[0].server, *first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_server_resets_only_its_connections() {
    /// More connections than a worker closes in one turn.
    const CLIENTS: usize = 1200;
    let stand = Stand::running(&[holding("s0").await, holding("s1").await]);
    let mut streams = Vec::new();
    for _ in 0..CLIENTS {
        let mut stream = stand.connect().await;
        streams.push((greeting(&mut stream).await.expect("served"), stream));
    }
    let (left, others): (Vec<_>, Vec<_>) = streams.into_iter().partition(|(name, _)| name == "s0");
    let server = Arc::clone(&stand.plan().services[0].servers[0].state);
    assert_eq!(stand.workers.close_server(&server), left.len());
    for (_, mut stream) in left {
        let ended = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut [0; 1])).await;
        assert_eq!(ended.expect("an end").unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
    until("their places are free", || stand.server_stats(0).connections == 0).await;
    assert_eq!(stand.server_stats(1).connections, others.len() as u32);
    assert!(others.iter().all(|(_, stream)| {
        stream.try_read(&mut [0; 1]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_connection_renews_its_sticky_entry_and_is_probed_within_a_minute() {
    let server = backend(|mut stream| async move { _ = stream.read_u8().await }).await;
    let mut stand = Stand::new(&[server]);
    stand.service().sticky = Some(Duration::from_secs(1));
    stand.apply();
    let connection = stand.connect().await;
    let client = connection.local_addr().unwrap();
    let service = stand.plan().services[0].id;
    let seen = || stand.clients.lookup(service, client.ip()).map_or(0, |entry| entry.seen);
    until("the entry", || seen() > 0).await;
    let first = seen();
    until("its renewal", || seen() > first + 1).await;

    let [_, timer] = stand.in_kernel(client).unwrap();
    let centiseconds = u32::from_str_radix(timer.strip_prefix("02:").unwrap(), 16).unwrap();
    assert!(centiseconds <= 6000, "{timer}");
}

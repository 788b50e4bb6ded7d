use std::sync::atomic::{AtomicBool, AtomicU64};

use cygnet_config::model::Algorithm;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_plans_under_load_fail_no_request() {
    let servers = [named("s0").await, named("s1").await, named("s2").await];
    let echo = backend(|mut stream: TcpStream| async move {
        let (mut from, mut to) = stream.split();
        let _ = tokio::io::copy(&mut from, &mut to).await;
    })
    .await;
    let mut stand = Stand::new(&servers);
    let mut other = one_service(own_address(), &[echo]).services.remove(0);
    other.name = "echo".into();
    let echo_at = other.listen[0].inet().unwrap();
    stand.config.services.push(other);
    stand.apply();
    let (stop, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut load = Vec::new();
    for n in 0..6 {
        let (stop, asked, listen) = (Arc::clone(&stop), Arc::clone(&asked), stand.listen);
        load.push(tokio::spawn(async move {
            let mut kept = TcpStream::connect(echo_at).await.unwrap();
            while !stop.load(Ordering::Relaxed) {
                let answer = ask(TcpStream::connect(listen).await.unwrap()).await.unwrap();
                assert!(answer.starts_with('s'));
                kept.write_all(&[n]).await.unwrap();
                assert_eq!(kept.read_u8().await.unwrap(), n, "a running connection is not disturbed");
                asked.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    let extra = own_address();
    for swap in 0..100usize {
        let service = stand.service();
        service.algorithm = if swap % 2 == 0 { Algorithm::LeastConnections } else { Algorithm::RoundRobin };
        service.sticky = (swap % 3 == 0).then_some(Duration::from_secs(9));
        service.servers[swap % 3].weight = 1 + (swap % 5) as u16;
        service.listen.truncate(1);
        if swap % 4 == 0 {
            service.listen.push(extra.into());
        }
        stand.drained = if swap % 5 == 0 { vec!["s1"] } else { Vec::new() };
        stand.apply();
        let before = asked.load(Ordering::Relaxed);
        until("requests go on", || asked.load(Ordering::Relaxed) > before + 3).await;
    }
    stop.store(true, Ordering::Relaxed);
    for task in load {
        task.await.unwrap();
    }
    let stats = stand.stats();
    assert_eq!((stats.refused, stats.aborted, stats.failovers), (0, 0, 0));
    assert_eq!(stats.accepted, asked.load(Ordering::Relaxed));
    assert_eq!(stand.workers.stats().generation, 101);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listeners_are_opened_and_closed_with_the_plan() {
    let mut stand = Stand::running(&[named("s0").await]);
    let second = own_address();
    assert_eq!(TcpStream::connect(second).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    stand.service().listen.push(second.into());
    stand.apply();
    assert_eq!(ask(TcpStream::connect(second).await.unwrap()).await.unwrap(), "s0");
    assert_eq!(stand.workers.listening(), [stand.listen, second].map(ListenAt::tcp));
    stand.service().listen.pop();
    stand.apply();
    let refused = || async { TcpStream::connect(second).await.is_err() };
    let deadline = Instant::now() + Duration::from_secs(5);
    while !refused().await {
        assert!(Instant::now() < deadline);
    }
    assert_eq!(stand.ask().await.unwrap(), "s0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_may_pass_to_another_service_without_closing() {
    let mut stand = Stand::running(&[named("old").await]);
    assert_eq!(stand.ask().await.unwrap(), "old");
    let mut other = one_service(stand.listen, &[named("new").await]);
    other.services[0].name = "other".into();
    stand.config = other;
    stand.apply();
    assert_eq!(stand.ask().await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_in_the_backlog_of_a_closing_listener_are_served() {
    let server = backend(|mut stream: TcpStream| async move {
        while let Ok(byte) = stream.read_u8().await {
            let _ = stream.write_all(&[byte]).await;
        }
    })
    .await;
    // The limit is one connection: the others wait in the kernel's queue.
    let mut stand = Stand::limited(&[server], Some(1));
    stand.apply();
    let mut streams = Vec::new();
    for n in 0..12u8 {
        let mut stream = stand.connect().await;
        stream.write_all(&[n]).await.unwrap();
        streams.push(stream);
    }
    until("one is served", || stand.server_stats(0).connections == 1).await;
    stand.service().listen.clear();
    stand.apply();
    let mut tasks = Vec::new();
    for (n, mut stream) in (0u8..).zip(streams) {
        tasks.push(tokio::spawn(async move { (stream.read_u8().await.unwrap(), n) }));
    }
    for task in tasks {
        let (answer, n) = task.await.unwrap();
        assert_eq!(answer, n);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_cannot_be_listened_on_is_reported_and_tried_again() {
    let mut stand = Stand::new(&[named("s0").await]);
    let taken = std::net::TcpListener::bind(own_address()).unwrap();
    let address = taken.local_addr().unwrap();
    stand.service().listen.push(address.into());
    let errors = stand.workers.apply(&stand.plan()).unwrap_err();
    assert_eq!(errors.len(), 1);
    assert_eq!(
        (&errors[0].address, errors[0].error.kind()),
        (&ListenAt::tcp(address), io::ErrorKind::AddrInUse)
    );
    assert!(errors[0].to_string().starts_with("service web cannot listen on "));
    assert_eq!(stand.ask().await.unwrap(), "s0", "the other address is served");
    drop(taken);
    stand.apply();
    assert_eq!(ask(TcpStream::connect(address).await.unwrap()).await.unwrap(), "s0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_can_bind_to_an_absent_address() {
    let at = |address: &str| Endpoint::Inet(address.parse().unwrap());
    let mut stand = Stand::new(&[named("s0").await]);
    stand.service().listen.push(at("192.0.2.199:8080"));
    stand.service().listen.push(at("[2001:db8::1]:8080"));
    stand.apply();
    assert_eq!(stand.workers.listening().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_keepalive_applies_to_new_clients() {
    let mut stand = Stand::running(&[named("s0").await]);
    let of_kernel = rustix::net::sockopt::tcp_keepidle(TcpSocket::new_v4().unwrap()).unwrap();
    let other = of_kernel + Duration::from_secs(600);
    for (is_on, time) in [(false, None), (true, Some(other)), (true, None)] {
        stand.service().keepalive = is_on;
        stand.service().keepalive_time = time;
        stand.apply();
        until("a client with the new setting", || {
            let client = std::net::TcpStream::connect(stand.listen).unwrap();
            let Some([_, timer]) = stand.in_kernel(client.local_addr().unwrap()) else { return false };
            let centiseconds = timer.strip_prefix("02:").map(|left| u64::from_str_radix(left, 16).unwrap());
            let left = centiseconds.map(|count| Duration::from_millis(10 * count));
            let expected = is_on.then_some(time.unwrap_or(of_kernel));
            left.zip(expected).map_or(left == expected, |(left, idle)| idle.abs_diff(left).as_secs() < 60)
        })
        .await;
    }
}

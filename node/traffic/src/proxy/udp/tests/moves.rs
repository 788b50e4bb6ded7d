//! Flows in moves and upgrades.

use super::*;

/// Passes the listener and the flows to a worker with another epoll instance and a clock that begins anew. Returns how many
/// flows go on.
fn upgrade(stand: &mut Stand, meanwhile: impl FnOnce(&mut Stand)) -> usize {
    let (_, listener) = stand.udp.sockets().next().expect("a listener");
    let listener = Listener::succeed(listener.copy().expect("a descriptor"));
    let passed = stand.udp.pass_on(&stand.poll, stand.now);
    meanwhile(stand);
    assert!(!stand.turn(), "the old process is not woken for the sockets of the new one");
    assert_eq!(stand.service().servers[0].state.connections(), 0);

    let limits = Limits { flows: 16, quarantine: RESTING };
    stand.udp = Udp::new(0, Arc::clone(&stand.clients), UNIX, limits, Arc::new(Capacity::new(1)));
    stand.poll.epoll = epoll::create(CreateFlags::CLOEXEC).expect("an epoll instance");
    stand.now = Time::ZERO + Duration::from_millis(100);
    let service = stand.service();
    stand.udp.open(stand.listen, listener, &service, &stand.poll).expect("registered");
    let mut passed = Some(passed);
    let take = |inode| {
        let flows = passed.take().unwrap_or_default();
        assert!(flows.iter().all(|flow| flow.state.listener == inode));
        flows
    };
    stand.udp.adopt(take, &stand.poll, stand.now)
}

#[test]
fn an_upgrade_keeps_the_source_the_counters_and_the_datagrams_in_flight() {
    let (server, client) = (peer(), peer());
    let mut stand = Stand::new(&[address(&server)], 16);
    let source = stand.ask(&client, b"before", &server);
    stand.pass(Duration::from_secs(20));
    let kept = upgrade(&mut stand, |stand| {
        client.send_to(b"request", stand.listen).expect("sent");
        server.send_to(b"response", source).expect("sent");
    });
    assert_eq!(kept, 1);
    assert_eq!(stand.receive(&server), (b"request".to_vec(), source));
    assert_eq!(stand.receive(&client), (b"response".to_vec(), stand.listen));
    let flow = stand.udp.open_flows(stand.now).next().expect("a flow");
    assert_eq!((flow.age, flow.from_client, flow.to_client), (Duration::from_secs(20), 13, 14));
    assert_eq!(stand.service().servers[0].state.connections(), 1);
}

#[test]
fn a_flow_whose_server_the_new_process_lacks_is_not_counted_as_kept() {
    let servers = [peer(), peer()];
    let clients = [peer(), peer()];
    let mut stand = Stand::new(&servers.each_ref().map(address), 16);
    stand.ask(&clients[0], b"first", &servers[0]);
    let source = stand.ask(&clients[1], b"second", &servers[1]);
    assert_eq!(upgrade(&mut stand, |stand| drop(stand.config.services[0].servers.remove(0))), 1);
    assert_eq!(stand.ask(&clients[1], b"again", &servers[1]), source);
}

#[test]
fn a_move_lists_no_single_exchange_and_ends_only_the_listed_flows() {
    let (server, query, call) = (peer(), peer(), peer());
    let mut stand = Stand::new(&[address(&server)], 16);
    stand.ask(&query, b"query", &server);
    stand.say(&call, b"one", &server);
    stand.say(&call, b"two", &server);
    let sessions = stand.udp.sessions(&BTreeSet::from([stand.listen.ip()]), stand.now);
    let listed: Vec<flows::Flow> = sessions.iter().map(|session| session.flow).collect();
    assert_eq!(listed, [flows::Flow::udp(address(&call), stand.listen)]);
    assert!(stand.udp.sessions(&BTreeSet::from([IpAddr::from([192, 0, 2, 1])]), stand.now).is_empty());
    stand.udp.end_listed(&listed, stand.now);
    assert_eq!(
        stand.udp.open_flows(stand.now).map(|flow| flow.client).collect::<Vec<_>>(),
        [address(&query)]
    );
}

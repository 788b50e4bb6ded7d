//! Tests the resolver against scripted name servers on the loopback interface.

use hickory_proto::op::OpCode;
use hickory_proto::rr::Record;
use hickory_proto::rr::rdata::CNAME;
use tokio::net::UdpSocket;

use super::*;

/// The behaviour of a name server.
#[derive(Clone, Copy, Debug)]
enum Server {
    /// Has these lines of `NAME DATA`: an address, an alias, or `PORT:TARGET` of an SRV record. `SERVFAIL` fails the
    /// name.
    Zone(&'static str),
    /// Responds with these records after 100 ms.
    Slow(&'static str),
    Code(ResponseCode),
    Lame,
    Silent,
}

fn name(text: &str) -> Name {
    Name::from_ascii(format!("{text}.")).unwrap()
}

fn data(text: &str) -> RData {
    match (text.parse::<IpAddr>(), text.split_once(':')) {
        (Ok(address), _) => address.into(),
        (_, Some((port, target))) => RData::SRV(SRV::new(0, 0, port.parse().unwrap(), name(target))),
        _ => RData::CNAME(CNAME(name(text))),
    }
}

/// Responds as an authoritative server does: an alias is not followed.
fn respond(server: Server, request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, OpCode::Query);
    let query = &request.queries[0];
    response.add_query(query.clone());
    match server {
        Server::Zone(zone) | Server::Slow(zone) => {
            response.metadata.authoritative = true;
            let lines = zone.lines().filter_map(|line| line.split_once(' '));
            let own: Vec<&str> =
                lines.filter(|(owner, _)| name(owner) == query.name).map(|(_, data)| data).collect();
            let records = own.iter().map(|text| Record::from_rdata(query.name.clone(), 60, data(text)));
            let is_wanted =
                |record: &Record| [query.query_type, RecordType::CNAME].contains(&record.record_type());
            match own[..] {
                [] => response.metadata.response_code = ResponseCode::NXDomain,
                ["SERVFAIL"] => response.metadata.response_code = ResponseCode::ServFail,
                _ => response.answers = records.filter(is_wanted).collect(),
            }
        }
        Server::Code(code) => response.metadata.response_code = code,
        Server::Lame | Server::Silent => {}
    }
    response
}

async fn start(server: Server) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            match server {
                Server::Silent => continue,
                Server::Slow(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                _ => {}
            }
            let response = respond(server, &Message::from_vec(&buffer[..length]).unwrap());
            socket.send_to(b"a stray datagram", client).await.unwrap();
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

/// All addresses have a route but those in 192.0.2.0/24.
async fn resolver(resolv_conf: &str, servers: &[Server]) -> Resolver {
    let mut conf = ResolvConf::parse(resolv_conf, "lb1");
    conf.nameservers = join_all(servers.iter().copied().map(start)).await;
    let source =
        |to: IpAddr| (!to.to_string().starts_with("192.0.2.")).then_some(IpAddr::from([127, 0, 0, 1]));
    Resolver { conf, hosts: Hosts::default(), family: AddressFamily::default(), source: Box::new(source) }
}

async fn resolve(
    resolver: &Resolver,
    name: &str,
    before: &ResolvedAddresses,
) -> Result<Found, LookupFailure> {
    resolver.resolve(name, before, Duration::from_secs(30)).await
}

/// The addresses, or the kind of failure.
async fn shown(resolver: &Resolver, name: &str) -> String {
    match resolve(resolver, name, &ResolvedAddresses::default()).await {
        Ok(found) => {
            found.resolved.iter().map(|entry| entry.address.to_string()).collect::<Vec<_>>().join(" ")
        }
        Err(failure) if failure.is_temporary() => "try again".to_owned(),
        Err(_) => "unknown".to_owned(),
    }
}

#[tokio::test]
async fn the_second_name_server_is_used_only_when_the_first_fails() {
    for (first, expected) in [
        (Server::Slow("db.test 10.0.0.1"), "10.0.0.1"),
        (Server::Slow(""), "unknown"),
        (Server::Zone("db.test 80:other.test"), "unknown"),
        (Server::Code(ResponseCode::ServFail), "10.0.0.2"),
        (Server::Code(ResponseCode::Refused), "10.0.0.2"),
        (Server::Code(ResponseCode::NotImp), "10.0.0.2"),
        (Server::Code(ResponseCode::FormErr), "try again"),
        (Server::Lame, "10.0.0.2"),
    ] {
        let resolver = resolver("", &[first, Server::Zone("db.test 10.0.0.2")]).await;
        assert_eq!(shown(&resolver, "db.test").await, expected, "{first:?}");
    }
    let resolver = resolver("options timeout:1", &[Server::Silent, Server::Zone("db.test fd00::2")]).await;
    assert_eq!(shown(&resolver, "db.test").await, "fd00::2");
}

#[tokio::test]
async fn a_name_server_failure_is_not_treated_as_a_missing_name() {
    let refusing = resolver("", &[Server::Code(ResponseCode::Refused)]).await;
    assert_eq!(shown(&refusing, "db.test").await, "try again");
    let searching =
        resolver("search a b", &[Server::Zone("db.a SERVFAIL\nweb.a SERVFAIL\nweb.b 10.0.0.1")]).await;
    assert_eq!(shown(&searching, "db").await, "try again");
    assert_eq!(shown(&searching, "web").await, "10.0.0.1");
}

#[tokio::test]
async fn the_first_search_domain_with_an_address_of_any_family_wins() {
    let zone = Server::Zone("db SERVFAIL\ndb.a fd00::1\ndb.b 10.0.0.2");
    assert_eq!(shown(&resolver("search a b\noptions ndots:0", &[zone]).await, "db").await, "fd00::1");
}

#[tokio::test]
async fn the_address_family_follows_the_setting_and_the_routes() {
    const ZONE: &str =
        "both 10.0.0.1\nboth fd00::1\nfour 10.0.0.4\nfar 192.0.2.1\nfar fd00::2\nlost 192.0.2.2";
    let file: String =
        ZONE.lines().map(|line| line.rsplit(' ').collect::<Vec<_>>().join(" ") + "\n").collect();
    for (zone, hosts) in [(ZONE, ""), ("", &file)] {
        let mut resolver = resolver("", &[Server::Zone(zone)]).await;
        resolver.hosts = Hosts::parse(hosts.as_bytes());
        for (family, expected) in [
            (AddressFamily::PreferIpv4, ["10.0.0.1", "10.0.0.4", "fd00::2", "192.0.2.2"]),
            (AddressFamily::PreferIpv6, ["fd00::1", "10.0.0.4", "fd00::2", "192.0.2.2"]),
            (AddressFamily::Ipv4, ["10.0.0.1", "10.0.0.4", "192.0.2.1", "192.0.2.2"]),
            (AddressFamily::Ipv6, ["fd00::1", "unknown", "fd00::2", "unknown"]),
        ] {
            resolver.family = family;
            let found = join_all(["both", "four", "far", "lost"].map(|name| shown(&resolver, name))).await;
            assert_eq!(found, expected, "{family:?}");
        }
    }
}

#[tokio::test]
async fn aliases_are_followed_and_loops_are_detected() {
    let resolver = resolver("", &[Server::Zone("a b\nb c\nc 10.0.0.1\nx y\ny x")]).await;
    assert_eq!([shown(&resolver, "a").await, shown(&resolver, "x").await], ["10.0.0.1", "unknown"]);
}

#[tokio::test]
async fn an_srv_target_keeps_its_address_and_a_missing_one_does_not_affect_others() {
    let zone = "_a._tcp.test 80:M1.test\n_a._tcp.test 80:gone.test\nm1.test 10.0.0.1\nm1.test 10.0.0.2\n\
                _b._tcp.test 80:m1.test\n_b._tcp.test 80:sick.test\nsick.test SERVFAIL";
    let resolver = resolver("", &[Server::Zone(zone)]).await;
    let entry =
        ResolvedAddress { port: 80, target: Some("m1.test".into()), ..IpAddr::from([10, 0, 0, 2]).into() };
    let before = ResolvedAddresses::default().renewed(std::slice::from_ref(&entry), |_| false);
    assert_eq!(resolve(&resolver, "_a._tcp.test", &before).await.unwrap().resolved, [entry]);
    assert_eq!(shown(&resolver, "_b._tcp.test").await, "try again");
}

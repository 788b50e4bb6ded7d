//! Settings that keep a client's session, from both nginx and HAProxy.

use std::time::Duration;

use super::import_texts;

const NGINX: &str = "stream {
    upstream a { hash $remote_addr; server 10.1.0.11:500; server 10.1.0.12:500; }
    upstream b { hash $remote_addr; server 10.1.0.11:4500; server 10.1.0.12:4500 max_conns=9; }
    server { listen 500 so_keepalive=2m::3; proxy_pass a; }
    server { listen 4500; proxy_pass b; }
}
";

const HAPROXY: &str = "defaults\n mode tcp\n balance source
listen a\n bind :500\n option tcpka\n clitcpka-idle 120\n server a1 10.1.0.11:500\n server a2 10.1.0.12:500
listen b\n bind :4500\n server b1 10.1.0.11:4500\n server b2 10.1.0.12:4500
";

#[test]
fn hashed_services_name_their_machines_alike_and_keepalive_keeps_its_time() {
    for file in [("nginx.conf", NGINX), ("haproxy.cfg", HAPROXY)] {
        let outcome = import_texts(&[file]).unwrap();
        let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
        let names: Vec<&str> =
            cluster.services.iter().flat_map(|it| &it.servers).map(|it| &*it.name).collect();
        assert_eq!(names, ["10.1.0.11", "10.1.0.12", "10.1.0.11", "10.1.0.12"], "{}", file.0);
        assert_eq!(cluster.services[0].keepalive_time, Some(Duration::from_secs(120)), "{}", file.0);
    }
}

//! Health checks, and ports that have no servers.

use std::time::Duration;

use cygnet_config::model::Service;

use super::{cluster, import, losses};

fn services(text: &str) -> Vec<Service> {
    let outcome = import(text);
    assert_eq!(losses(&outcome), "");
    cygnet_config::parse_cluster(cluster(&outcome), "cluster.toml").unwrap().services
}

#[test]
fn a_server_has_as_long_for_its_check_as_with_haproxy() {
    for (lines, seconds) in [
        ("option httpchk", 2),
        ("option httpchk\n timeout check 10s", 10),
        ("timeout check 10s", 2),
        ("timeout check 10s\n timeout connect 1s", 1),
    ] {
        let services = services(&format!("listen a\n bind :80\n {lines}\n server a 10.0.0.1:80 check\n"));
        assert_eq!(services[0].check.as_ref().unwrap().timeout, Duration::from_secs(seconds), "{lines}");
    }
}

#[test]
fn a_port_without_servers_is_kept_only_with_mode_health() {
    let services = services("listen health\n bind :81\n mode health\nlisten probe\n bind :82\n");
    assert_eq!((services.len(), services[0].dummy), (1, true));
}

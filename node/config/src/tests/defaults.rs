use std::time::Duration;

use super::*;
use crate::change::diff::diff;
use crate::model::{Algorithm, DEFAULT_KEEPALIVE_TIME, DEFAULT_UDP_IDLE_TIMEOUT, FastClose};

const DEFAULTS: &str = r#"[defaults.service]
keepalive = true
algorithm = "least-connections"
sticky = "30m"
idle_timeout = "2h"
[defaults.server]
max = 100
proxy_protocol = true
[defaults.check]
interval = "5s"
fast_interval = "1s"
fall = 2
"#;

/// Services of each kind, after the one of the sample.
const OTHERS: &str = r#"[[service]]
name = "own"
transport = "tcp"
listen = ["192.0.2.100:81"]
keepalive = false
fast_close = "up"
[service.check]
interval = "500ms"
[[service.server]]
name = "s1"
address = "10.1.0.12:80"
max = 0
[service.emergency]
address = "10.1.0.13:80"
[[service]]
name = "dns"
transport = "udp"
listen = ["192.0.2.100:53"]
[[service.server]]
name = "s1"
address = "10.1.0.14:53"
[[service]]
name = "frames"
[service.dsr]
address = "192.0.2.80"
vip = "www"
[[service.server]]
name = "s1"
address = "10.1.0.15:53"
"#;

#[test]
fn a_default_applies_where_the_key_is_unset_and_supported() {
    let text = format!("{DEFAULTS}{CLUSTER}{OTHERS}");
    let cluster = parse_cluster(&text, "c").map_err(|problems| printed(&problems)).unwrap();
    let [web, own, dns, frames] = &cluster.services[..] else { panic!("{cluster:?}") };
    let hours = |hours: u64| Some(Duration::from_secs(3600 * hours));
    assert_eq!(
        (web.keepalive, web.algorithm, web.idle_timeout),
        (true, Algorithm::LeastConnections, hours(2))
    );
    assert_eq!((web.servers[0].max, web.servers[0].proxy_protocol), (100, true));
    assert_eq!(web.check, None, "a default makes no table");
    assert_eq!((own.keepalive, own.fast_close, own.servers[0].max), (false, FastClose::Up, 0));
    assert_eq!(own.idle_timeout, hours(2));
    let check = own.check.as_ref().unwrap();
    assert_eq!((check.interval, check.fall, check.rise), (Duration::from_millis(500), 2, 2));
    assert_eq!(check.fast_interval, None, "one that is slower than the interval says nothing");
    let emergency = own.emergency.as_ref().unwrap();
    assert_eq!((emergency.max, emergency.proxy_protocol), (0, false), "it is no server of the list");
    assert_eq!(
        (dns.keepalive_time, dns.sticky),
        (Some(DEFAULT_KEEPALIVE_TIME), Some(Duration::from_secs(1800)))
    );
    assert_eq!(dns.idle_timeout, Some(DEFAULT_UDP_IDLE_TIMEOUT), "that of connections is another matter");
    assert_eq!((dns.servers[0].max, dns.servers[0].proxy_protocol), (100, false));
    assert_eq!((frames.algorithm, frames.sticky), (Algorithm::SourceHash { with_port: false }, None));
    assert_eq!(frames.servers[0].max, 0);
    assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster, "the same without defaults");
}

#[test]
fn a_changed_default_is_a_change_of_each_service_that_has_it() {
    let with_sticky = |sticky: &str| {
        let text = format!("[defaults.service]\nsticky = \"{sticky}\"\n{CLUSTER}{OTHERS}");
        parse_cluster(&text, "c").unwrap()
    };
    let changes: Vec<String> =
        diff(&with_sticky("30m"), &with_sticky("1h")).iter().map(ToString::to_string).collect();
    assert_eq!(
        changes,
        [
            "~ service web: sticky 30m -> 1h",
            "~ service own: sticky 30m -> 1h",
            "~ service dns: sticky 30m -> 1h"
        ]
    );
}

#[test]
fn an_invalid_default_is_reported_once_with_its_position() {
    // From the table, so that a new key does not have to be written here, too.
    let inheritable: Vec<&str> =
        crate::keys::SERVICE.iter().filter(|key| key.inheritable).map(|key| key.name).collect();
    assert!(inheritable.contains(&"sticky") && !inheritable.contains(&"listen"));
    let unknown =
        format!("c:2:1: defaults.service.listen: unknown key; known here: {}", inheritable.join(", "));
    let wrong = [
        (
            "[defaults.service]\nsticky = 5\nclients = \"lan\"",
            "c:2:10: defaults.service.sticky: expected a duration, not an integer; write a number with its \
             unit, such as \"500ms\", \"3s\", \"30m\" or \"1h\"\n\
             c:3:11: defaults.service.clients: there is no access list lan; add it as [[acl]] with name and entries",
        ),
        ("[defaults.service]\nlisten = [\"192.0.2.100:80\"]", &unknown),
        (
            "[defaults]\nkeepalive = true",
            "c:2:1: defaults.keepalive: unknown key; it belongs in [defaults.service]",
        ),
    ];
    for (defaults, expected) in wrong {
        let problems = parse_cluster(&format!("{defaults}\n{CLUSTER}{OTHERS}"), "c").unwrap_err();
        assert_eq!(printed(&problems), expected);
    }
}

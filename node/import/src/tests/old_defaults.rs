//! The result keeps the behaviour of the old program, where Cygnet has another default.

use cygnet_config::model::{Algorithm, Forwarded, Service};

use super::import_texts;

fn services(name: &str, text: &str) -> Vec<Service> {
    let outcome = import_texts(&[(name, text)]).unwrap();
    let services = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap().services;
    assert!(!services.is_empty(), "{:?}", outcome.notes);
    services
}

#[test]
fn a_web_service_passes_headers_probes_nobody_and_keeps_its_servers() {
    let haproxy = "listen a\n mode http\n bind :80\n server a1 10.1.0.11:80\n server a2 10.1.0.12:80\n";
    let nginx = "http { upstream a { server 10.1.0.11 max_fails=0; server 10.1.0.12 max_fails=0; }\n\
                 server { listen 80; location / { proxy_pass http://a; } } }";
    for (name, text) in [("haproxy.cfg", haproxy), ("nginx.conf", nginx)] {
        for service in services(name, text) {
            let forwarded = service.http.unwrap().forwarded;
            assert_eq!(
                (forwarded, service.keepalive, service.max_fails),
                (Forwarded::Keep, false, 0),
                "{name}"
            );
        }
    }
}

#[test]
fn a_range_stays_with_round_robin() {
    let haproxy = "listen a\n bind :5000-5003\n server a1 10.1.0.11\n server a2 10.1.0.12\n";
    assert_eq!(services("haproxy.cfg", haproxy)[0].algorithm, Algorithm::RoundRobin);
}

#[test]
fn an_optional_client_certificate_stays_optional() {
    for (verify, is_required) in [("optional", false), ("on", true)] {
        let nginx = format!(
            "stream {{ server {{ listen 993 ssl; ssl_certificate /c.pem; ssl_certificate_key /k.pem;\n\
             ssl_client_certificate /ca.pem; ssl_verify_client {verify}; proxy_pass 10.1.0.11:143; }} }}"
        );
        let verify = if is_required { "required" } else { verify };
        let haproxy = format!(
            "listen a\n bind :993 ssl crt /c.pem ca-file /ca.pem verify {verify}\n server a1 10.1.0.11:143\n"
        );
        for (name, text) in [("haproxy.cfg", haproxy), ("nginx.conf", nginx)] {
            assert_eq!(services(name, &text).remove(0).tls.unwrap().client_required, is_required, "{name}");
        }
    }
}

#[test]
fn an_agent_ends_sessions_also_without_a_check() {
    let haproxy = "listen a\n bind :7000\n default-server agent-check agent-port 9999 on-marked-down shutdown-sessions\n \
                   server a1 10.1.0.11:7000\n server a2 10.1.0.12:7000 backup\n";
    assert!(services("haproxy.cfg", haproxy).remove(0).check.unwrap().closes);
}

//! Valid and invalid variants of the sample's service.

use super::*;
use crate::change::diff::diff;
use crate::model::{Algorithm, ClusterConfig, DEFAULT_UDP_IDLE_TIMEOUT};

/// Each case has the lines between the sample's `listen` and its server (from line 10), the lines after the server's
/// address, and the expected message.
const WRONG: &[(&str, &str, &str)] = &[
    (
        "transport = \"sctp\"",
        "",
        "c:10:13: service[web].transport: \"sctp\" is unknown; write one of \"tcp\", \"udp\"",
    ),
    (
        "clients = \"offices\"",
        "[[acl]]\nname = \"office\"\nentries = \"permit 10.0.0.0/8\"",
        "c:10:11: service[web].clients: there is no access list offices; did you mean \"office\"?",
    ),
    (
        "",
        "acl = \"x\"",
        "c:14:7: service[web].server[s1].acl: there is no access list x; add it as [[acl]] with name and entries",
    ),
    (
        "sticky = \"for ever\"",
        "",
        "c:10:10: service[web].sticky: \"for ever\" is not a duration; write a number with its unit, such as \
         \"500ms\", \"3s\", \"30m\" or \"1h\"",
    ),
    (
        "client_rate = \"100\"",
        "",
        "c:10:15: service[web].client_rate: \"100\" is not a rate; write 1 to 10000 connections and 1s to 1h, such as \"100/10s\"",
    ),
    (
        "client_rate = \"0/10s\"",
        "",
        "c:10:15: service[web].client_rate: \"0/10s\" is out of range; write 1 to 10000 connections and 1s to 1h, such as \"100/10s\"",
    ),
    (
        "fast_close = \"upp\"",
        "",
        "c:10:14: service[web].fast_close: \"upp\" is unknown; did you mean \"up\"?",
    ),
    (
        "",
        "max = 5\nhard = 5",
        "c:15:8: service[web].server[s1].hard: 5 is not higher than `max` (5); write a higher limit for sticky clients, or remove it",
    ),
    (
        "",
        "[service.abuse]\naddress = \"10.1.0.9:80\"",
        "c:14:1: service[web].abuse: the service denies no clients, so this server would get none; name an \
         access list with `clients`, or set a `client_rate`, or remove the server",
    ),
    (
        "",
        "[service.emergency]\naddress = \"192.0.2.100:80\"",
        "c:15:11: service[web].emergency.address: 192.0.2.100:80 is where service web listens: connections \
         would loop; write the address of the server itself",
    ),
    (
        "",
        "[service.emergency]\nname = \"s1\"\naddress = \"10.1.0.9:80\"",
        "c:15:8: service[web].emergency.name: s1 is already used by the server s1 above; give each its own name",
    ),
    (
        "",
        "[service.emergency]\nweight = 2\naddress = \"10.1.0.9:80\"",
        "c:15:1: service[web].emergency.weight: unknown key; known here: name, address, max, check_port, on_demand, proxy_protocol, http2, tls",
    ),
    (
        "",
        "[service.check]\ntype = \"htp\"",
        "c:15:8: service[web].check.type: \"htp\" is unknown; did you mean \"http\"?",
    ),
    (
        "",
        "[service.check]\ntype = \"mariadb\"",
        "c:15:8: service[web].check.type: \"mariadb\" is unknown; did you mean \"mysql\"?",
    ),
    (
        "",
        "[service.check]\ntype = \"redis\"\nrole = \"master\"",
        "c:16:8: service[web].check.role: \"master\" is unknown; did you mean \"primary\"?",
    ),
    (
        "",
        "[service.check]\ntype = \"redis\"\ndatabase = \"shop\"",
        "c:16:12: service[web].check.database: a check of type \"redis\" does not support this key; remove it, \
         or write type = \"postgresql\"",
    ),
    (
        "",
        "[service.check]\npath = \"/health\"",
        "c:15:8: service[web].check.path: a check of type \"tcp\" does not support this key; remove it, or write type = \"http\"",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\nexpect = \"20x\"",
        "c:16:10: service[web].check.expect: \"20x\" is not a list of status codes: an element is neither a \
         code from 200 to 599 nor a range of codes; write status codes from 200 to 599, such as \"200-399\" or \"200-299,401\"",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\npath = \"health\"",
        "c:16:8: service[web].check.path: \"health\" is not a valid URL path; begin it with `/`, such as \
         \"/health\", and encode non-ASCII characters as %XX",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\nheaders = [\"no colon\"]",
        "c:16:11: service[web].check.headers: \"no colon\" is not a header; write a list such as [\"X-Probe: 1\"]",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\nheaders = [\"host: x\"]",
        "c:16:11: service[web].check.headers: the check sets host itself; remove it; to set Host, use the key `host`",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\nmethod = \"HEAD\"\ncontains = \"ok\"",
        "c:17:12: service[web].check.contains: the response to HEAD has no body; remove it, or write method = \"GET\"",
    ),
    (
        "",
        "[service.check]\ntype = \"mysql\"",
        "c:14:1: service[web].check.user: MySQL blocks hosts that keep connecting without logging in; add user \
         = \"cygnet\" and its `password`, and create that account on the servers",
    ),
    (
        "",
        "[service.check]\ntype = \"mysql\"\nuser = \"cygnet\"\npassword = \"s3cret\"",
        "c:17:12: service[web].check.password: expected the absolute path of a file, or the name of a password \
         that the cluster stores; write \"/etc/cygnet/check.password\" or \"cluster:NAME\", never the password itself",
    ),
    (
        "",
        "[service.check]\ntype = \"http\"\nuser = \"cygnet\"",
        "c:16:8: service[web].check.user: this check needs a password to log in; add password = \
         \"/etc/cygnet/check.password\", a file that contains it",
    ),
    (
        "",
        "[service.check]\ntype = \"ldap\"\npassword = \"/etc/cygnet/ldap\"",
        "c:16:12: service[web].check.password: the password has no user; add user = \"...\"",
    ),
    (
        "",
        "[service.check]\ntype = \"smtp\"\npassword = \"/etc/cygnet/smtp\"",
        "c:16:12: service[web].check.password: a check of type \"smtp\" does not log in; remove it",
    ),
    (
        "",
        "[service.check]\ntype = \"https\"\n[service.check.tls]\nkey = \"/etc/cygnet/check.key\"",
        "c:17:1: service[web].check.tls.key: unknown key; put it into the file of `certificate`",
    ),
    (
        "",
        "[service.check]\ntype = \"radius\"",
        "c:14:1: service[web].check.password: a RADIUS server responds only to clients that know its shared \
         secret; add password = \"/etc/cygnet/radius.secret\", a file that contains it",
    ),
    (
        "",
        "[service.check]\ntype = \"smtp\"\nrole = \"primary\"",
        "c:16:8: service[web].check.role: smtp checks cannot detect a role; remove it",
    ),
    (
        "",
        "[service.check]\nrole = \"primary\"",
        "c:15:8: service[web].check.role: a check of type \"tcp\" does not support this key; remove it, or \
         write type = \"postgresql\"",
    ),
    (
        "",
        "[service.check]\nsend = \"hex:0\"",
        "c:15:8: service[web].check.send: \"hex:0\" is not made of pairs of hexadecimal digits; write a text \
         such as \"PING\\r\\n\", or bytes as \"hex:0a1b\"",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\nciphersuites = \"TLS_AES_128_GCM_SHA256:ECDHE-RSA-AES128-GCM-SHA256\"",
        "c:16:16: service[web].tls.ciphersuites: \"ECDHE-RSA-AES128-GCM-SHA256\" is not a cipher suite of TLS 1.3; those of TLS 1.2 \
         belong in `ciphers`",
    ),
    (
        "",
        "[service.check]\nfall = 0",
        "c:15:8: service[web].check.fall: number of checks 0 is out of range; write a whole number from 1 to 100",
    ),
    (
        "",
        "[service.check]\ntype = \"udp\"\nsend = \"?\"",
        "c:14:1: service[web].check: a UDP check does not suit a TCP service; write type = \"tcp\" or type = \"http\"",
    ),
    (
        "",
        "[service.check]\n[service.check.tls]",
        "c:15:1: service[web].check.tls: a check of type \"tcp\" does not use TLS; write type = \"tls\" or type = \"https\"",
    ),
    (
        "min_usable = 2",
        "",
        "c:10:14: service[web].min_usable: 2 usable servers are required, but the service has only 1; write no \
         more than there are, or remove it",
    ),
    (
        "when_none = \"refuse\"",
        "",
        "c:10:13: service[web].when_none: the service has no health check, so this has no effect; add [service.check], or remove it",
    ),
    (
        "",
        "[service.http]\nredirect = \"https\"",
        "c:11:1: service[web].server: every request is redirected, so the servers would get no requests; remove \
         the servers, or `redirect` in [service.http]",
    ),
    (
        "",
        "[service.http]\nredirect = \"https\"\n[service.tls]\ncertificate = \"/c\"",
        "c:11:1: service[web].server: every request is redirected, so the servers would get no requests; remove \
         the servers, or `redirect` in [service.http]\n\
         c:15:12: service[web].http.redirect: this service already uses TLS, so the redirect would loop; remove it, or [service.tls]",
    ),
    (
        "transport = \"udp\"",
        "[service.check]",
        "c:14:1: service[web].check: a UDP check needs data to send; add send = \"...\", or write type = \"tcp\"",
    ),
    (
        "",
        "check_port = 81",
        "c:14:14: service[web].server[s1].check_port: the service has no health check; add [service.check], or remove it",
    ),
    (
        "queue = 5",
        "",
        "c:10:9: service[web].queue: neither the service nor a server has a connection limit, so the queue is \
         never used; add `max` to the servers or to the service",
    ),
    (
        "sticky_by = \"rdp-user\"",
        "",
        "c:10:13: service[web].sticky_by: this has no effect without `sticky`; add `sticky`, such as sticky = \"1h\"",
    ),
    (
        "accept_proxy = \"nobody\"",
        "",
        "c:10:16: service[web].accept_proxy: there is no access list nobody; add it as [[acl]] with name and entries",
    ),
    (
        "",
        "proxy_protocol = \"v3\"",
        "c:14:18: service[web].server[s1].proxy_protocol: there is no version \"v3\" of the PROXY protocol; \
         write true (version 2), \"v1\", \"v2-tls\", or false",
    ),
    (
        "idlers = 2",
        "proxy_protocol = true",
        "c:10:10: service[web].idlers: idle connections have no client address for `proxy_protocol` to send; remove one of the two",
    ),
    (
        "dummy = true",
        "proxy_protocol = true",
        "c:10:9: service[web].dummy: a dummy service connects to no server, so `proxy_protocol` has no effect; remove one of the two",
    ),
    (
        "transport = \"udp\"",
        "[service.emergency]\naddress = \"10.1.0.12:53\"\nproxy_protocol = true",
        "c:16:18: service[web].emergency.proxy_protocol: not supported for UDP services; remove it, or write transport = \"tcp\"",
    ),
    (
        "transparent = true\nsource = \"10.0.0.9\"",
        "",
        "c:10:15: service[web].transparent: `transparent` and `source` both set the source address; remove `transparent` or `source`",
    ),
    (
        "transparent = true",
        "[[service.server]]\nname = \"s2\"\naddress = \"unix:/run/s2\"",
        "c:10:15: service[web].transparent: transparent proxying does not work with Unix sockets; remove it, or \
         give the socket a service of its own",
    ),
    (
        "source = \"fd00::9\"",
        "",
        "c:10:10: service[web].source: fd00::9 cannot reach server s1 (10.1.0.11:8080); give the servers of the \
         other family a service of their own, or remove `source`",
    ),
    (
        "",
        "[service.http]\nhsts = \"max-age=1\"",
        "c:15:8: service[web].http.hsts: clients ignore this header unless it comes over TLS; add [service.tls], or remove it",
    ),
    (
        "",
        "[service.http]\nhsts = \"max-age=\"\n[service.tls]\ncertificate = \"/c\"",
        "c:15:8: service[web].http.hsts: \"max-age=\" is not a valid header value with `max-age`; write hsts = \"max-age=63072000\"",
    ),
    (
        "",
        "[service.http]\nforwarded = \"add\"",
        "c:15:13: service[web].http.forwarded: \"add\" is unknown; write one of \"replace\", \"append\", \"if-absent\", \"keep\"",
    ),
    (
        "http = true",
        "",
        "c:10:8: service[web].http: expected a table, not a boolean; write it as [service.http]",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"cluster:shop\"\nkey = \"/k\"",
        "c:16:7: service[web].tls.key: the cluster stores certificate shop with its key and its chain; remove \
         it, or name a file in `certificate`",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"cluster:my shop\"",
        "c:15:15: service[web].tls.certificate: \"my shop\" has the character ' '; use letters, digits, `_`, \
         `.` and `-`, first a letter or digit",
    ),
    (
        "",
        "[service.tls]\nkey = \"/k\"",
        "c:14:1: service[web].tls.certificate: missing; add `certificate = \"/etc/cygnet/web.crt\"`",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"web.crt\"",
        "c:15:15: service[web].tls.certificate: \"web.crt\" is not an absolute path; begin it with `/`: a \
         daemon has no meaningful working directory",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\nclient_required = true",
        "c:16:19: service[web].tls.client_required: there is no CA to verify client certificates, so every \
         client would be refused; add client_authorities = \"/etc/cygnet/clients.crt\"",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\noldest = \"1.3\"\nnewest = \"1.2\"",
        "c:17:10: service[web].tls.newest: `newest` is an older TLS version than `oldest`; write \"1.3\", or remove it",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\noldest = \"1.4\"",
        "c:16:10: service[web].tls.oldest: \"1.4\" is unknown; did you mean \"1.2\"?",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\nciphers = \"a b\"",
        "c:16:11: service[web].tls.ciphers: \"a b\" is not a list of ciphers; write a list in OpenSSL's syntax, \
         such as \"ECDHE+AESGCM:ECDHE+CHACHA20\"",
    ),
    (
        "",
        "[service.tls]\ncertificate = \"/c\"\nalpn = [\"h2\", \"\"]",
        "c:16:15: service[web].tls.alpn: not a valid protocol name; write alpn = [\"h2\", \"http/1.1\"]",
    ),
    (
        "",
        "[service.server.tls]\nname = \"-a b\"",
        "c:15:8: service[web].server[s1].tls.name: \"-a b\" is not a host name; write \"www.example.org\", with \
         non-ASCII names in their xn-- form",
    ),
    (
        "",
        "[service.server.tls]\ninsecure = true\nauthorities = \"/a\"",
        "c:15:12: service[web].server[s1].tls.insecure: `insecure` turns verification off, so `authorities` \
         would be ignored; remove one of the two",
    ),
    (
        "",
        "[[service.route]]\nnames = [\"*.*.org\"]\nservice = \"web\"",
        "c:15:10: service[web].route[web].names: \"*.*.org\" is not a host name; write \"www.example.org\", \
         \"*.example.org\" for one label, \"**.example.org\" for one or more, or \"mail.*\"\n\
         c:16:11: service[web].route[web].service: the service routes to itself; name another service, or remove the route",
    ),
    (
        "",
        "[[service.route]]\nnames = []\nservice = \"webb\"",
        "c:15:9: service[web].route[webb].names: 0 names, not 1 to 256; write names = [\"www.example.org\", \"*.example.org\"]\n\
         c:16:11: service[web].route[webb].service: there is no service webb; did you mean \"web\"?",
    ),
    (
        "",
        "[[service.route]]\nnames = [\"a\"]\nservice = \"b\"\n[[service]]\nname = \"b\"\n[[service.server]]\nname = \"s\"\naddress = \"10.1.1.1:1\"\n[[service.route]]\nnames = [\"b\"]\nservice = \"web\"",
        "c:16:11: service[web].route[b].service: service b has routes itself, which could cause a loop; route \
         directly to the final service\n\
         c:24:11: service[b].route[web].service: service web has routes itself, which could cause a loop; route directly to the final service",
    ),
    (
        "transport = \"udp\"\nkeepalive = true\nfast_close = \"up\"",
        "[service.tls]\ncertificate = \"/c\"",
        "c:11:13: service[web].keepalive: not supported for UDP services; remove it, or write transport = \"tcp\"\n\
         c:12:14: service[web].fast_close: not supported for UDP services; remove it, or write transport = \"tcp\"\n\
         c:16:1: service[web].tls: not supported for UDP services; remove it, or write transport = \"tcp\"",
    ),
    (
        "",
        "[[acl]]\nname = \"a\"\nentries = [\"permit 10.0.0.0\", \"allow x\", \"deny 10.0.0.1/8\", \"deny 10.0.0.1 255.0.255.0\", \"deny fd00::1/8\", \"deny country Q\", 5]",
        "c:16:31: acl[a].entries: \"allow x\" is not an entry; write \"permit 10.0.0.0/8\", \"deny \
         2001:db8::/32\", \"permit 10.0.0.0 255.0.0.255\" or \"deny country XX\"\n\
         c:16:42: acl[a].entries: \"deny 10.0.0.1/8\" has bits set outside its mask, and would match no client; write 10.0.0.0/8\n\
         c:16:61: acl[a].entries: \"deny 10.0.0.1 255.0.255.0\" has bits set outside its mask, and would match no client; write 10.0.0.0 255.0.255.0\n\
         c:16:90: acl[a].entries: \"deny fd00::1/8\" has bits set outside its mask, and would match no client; write fd00::/8\n\
         c:16:108: acl[a].entries: \"deny country Q\" is not an entry; write \"permit 10.0.0.0/8\", \"deny 2001:db8::/32\", \"permit 10.0.0.0 255.0.0.255\" or \"deny country XX\"\n\
         c:16:126: acl[a].entries: an entry is not a string; write \"permit 10.0.0.0/8\", \"deny 2001:db8::/32\", \"permit 10.0.0.0 255.0.0.255\" or \"deny country XX\"",
    ),
    (
        "",
        "[[acl]]\nname = \"a\"",
        "c:14:1: acl[a].entries: the list is empty; add entries = [\"permit 10.0.0.0/8\"]; clients that match \
         no entry get the opposite of the last entry",
    ),
];

/// The sample with lines before and after the server's.
fn sample(before: &str, after: &str) -> String {
    let before = if before.is_empty() { "#" } else { before };
    format!("{}{after}\n", with(CLUSTER, "[[service.server]]", &format!("{before}\n[[service.server]]")))
}

#[test]
fn each_wrong_service_is_named_with_line_column_key_and_remedy() {
    for (before, after, expected) in WRONG {
        let problems = parse_cluster(&sample(before, after), "c").map(|_| ()).unwrap_err();
        assert_eq!(printed(&problems), *expected, "for {before}\n{after}");
    }
}

#[test]
fn a_unix_socket_has_an_optional_prefix_and_belongs_to_one_service() {
    let listen = |place: &str| with(CLUSTER, "\"192.0.2.100:80\"", place);
    let cluster = parse_cluster(&listen("\"unix:/run/a\", \"/run/b\""), "c").unwrap();
    let places: Vec<String> = cluster.services[0].listen.iter().map(ToString::to_string).collect();
    assert_eq!(places, ["/run/a", "/run/b"]);
    let problems = parse_cluster(&listen("\"/run/a\", \"unix:/run/a\""), "c").unwrap_err();
    assert_eq!(
        printed(&problems),
        "c:9:21: service[web].listen: this service already listens on /run/a; remove one of the two"
    );
    let problems = parse_cluster(&listen("\"unix:run/a\""), "c").unwrap_err();
    assert!(printed(&problems).contains("\"run/a\" is not an absolute path"));
    let problems = parse_cluster(&listen(&format!("\"/{}\"", "a".repeat(107))), "c").unwrap_err();
    assert!(printed(&problems).contains("the path has 108 bytes, and 107 is the limit"));
    let circle = with(&listen("\"/run/a\""), "10.1.0.11:8080", "/run/a");
    assert!(printed(&parse_cluster(&circle, "c").unwrap_err()).contains("would loop"));
}

#[test]
fn tcp_and_udp_services_can_share_a_port() {
    let dns = "[[service]]\nname = \"dns\"\ntransport = \"udp\"\nlisten = [\"192.0.2.100:80\"]\n\
               [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:8080\"\n";
    let cluster = parse_cluster(&format!("{CLUSTER}{dns}"), "c").unwrap();
    assert_eq!(cluster.services[1].idle_timeout, Some(DEFAULT_UDP_IDLE_TIMEOUT));
}

#[test]
fn servers_and_listeners_are_optional_only_where_not_needed() {
    let dummy = "[[service]]\nname = \"d\"\nlisten = [\"192.0.2.100:81\"]\ndummy = true\n";
    assert!(parse_cluster(dummy, "c").unwrap().services[0].dummy);
    let text = format!(
        "{CLUSTER}[[service.route]]\nnames = [\"x.test\"]\nservice = \"x\"\n[[service]]\nname = \"x\"\n\
                        [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.12:8080\"\n"
    );
    let cluster = parse_cluster(&text, "c").unwrap();
    assert_eq!(cluster.services[1].listen, []);
    assert_eq!(cluster.services[0].routes[0].service, "x");
}

#[test]
fn other_errors_do_not_cause_unknown_name_errors() {
    let text = sample("clients = \"l\"", "[[acl]]\nname = \"l\"\nentries = [\"x\"]");
    let problems = parse_cluster(&text, "c").unwrap_err();
    assert_eq!(problems.len(), 1, "{}", printed(&problems));
}

/// Each case has the contents of `[service.dsr]` (from line 4), the lines after it, and the expected message.
const WRONG_DIRECT: &[(&str, &str, &str)] = &[
    (
        "address = \"192.0.2.80\"",
        "",
        "c:3:1: service[dns].dsr.interface: neither `vip` nor `interface` is set; write vip = \"www\" for the \
         holder of that virtual address, or, on a standalone node, interface = \"eth0\"",
    ),
    (
        "address = \"2001:db8::80\"\nvip = \"www\"",
        "",
        "c:4:11: service[dns].dsr.address: \"2001:db8::80\" is an IPv6 address, and direct server return needs \
         ARP; write an IPv4 address; for IPv6, use a service with `listen`",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"ww\"",
        "",
        "c:5:7: service[dns].dsr.vip: there is no vip ww; did you mean \"www\"?",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"\ninterface = \"eth0\"",
        "",
        "c:6:13: service[dns].dsr.interface: `vip` and `interface` are both set; write vip = \"www\" for the \
         holder of that virtual address, or, on a standalone node, interface = \"eth0\"",
    ),
    (
        "address = \"192.0.2.100\"\nvip = \"www\"",
        "",
        "c:4:11: service[dns].dsr.address: 192.0.2.100 is put on an interface by vip www; direct server return \
         needs an address that is on no interface of a balancer",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"\ntarpit = \"pit\"",
        "",
        "c:6:10: service[dns].dsr.tarpit: there is no access list pit; add it as [[acl]] with name and entries",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"\nport = 54",
        "",
        "c:9:11: service[dns].server[s1].address: frames are forwarded unchanged, so they arrive at port 54, \
         not at 53; write port 54; to check another port, use `check_port`",
    ),
    (
        "address = \"10.1.0.11\"\nvip = \"www\"",
        "",
        "c:4:11: service[dns].dsr.address: 10.1.0.11 is a server's own address; direct server return needs an \
         address that is on no interface of a balancer\nc:8:11: service[dns].server[s1].address: that is the service's address, which every server has; write the server's own address, by which ARP finds it",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"",
        "max = 5",
        "c:9:7: service[dns].server[s1].max: not supported with direct server return, which forwards frames and \
         sees no connections; remove it, or remove [service.dsr]",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"",
        "proxy_protocol = true",
        "c:9:18: service[dns].server[s1].proxy_protocol: not supported with direct server return, which \
         forwards frames and sees no connections; remove it, or remove [service.dsr]",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"",
        "[service.http]",
        "c:9:1: service[dns].http: not supported with direct server return, which forwards frames and sees no \
         connections; remove it, or remove [service.dsr]",
    ),
    (
        "address = \"192.0.2.80\"\nvip = \"www\"",
        "[service.emergency]\naddress = \"10.1.0.12:53\"",
        "c:9:1: service[dns].emergency: not supported with direct server return, which forwards frames and sees \
         no connections; remove it, or remove [service.dsr]",
    ),
];

fn direct(inside: &str, after: &str) -> String {
    format!(
        "[[service]]\nname = \"dns\"\n[service.dsr]\n{inside}\n[[service.server]]\nname = \"s1\"\n\
         address = \"10.1.0.11:53\"\n{after}\n{CLUSTER}"
    )
}

#[test]
fn each_contradiction_of_direct_server_return_is_named() {
    for (inside, after, expected) in WRONG_DIRECT {
        let problems = parse_cluster(&direct(inside, after), "c").map(|_| ()).unwrap_err();
        assert_eq!(printed(&problems), *expected, "for {inside}\n{after}");
    }
}

#[test]
fn direct_server_return_shares_its_address_only_with_another_port() {
    let one = direct("address = \"192.0.2.80\"\nvip = \"www\"\nport = 53", "");
    let two = |port: u16, place: &str| {
        format!(
            "{one}[[service]]\nname = \"two\"\n[service.dsr]\naddress = \"192.0.2.80\"\n{place}\nport = {port}\n\
             [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.12:{port}\"\n"
        )
    };
    let dns = &parse_cluster(&two(54, "vip = \"www\""), "c").unwrap().services[0];
    assert_eq!(dns.dsr.as_ref().unwrap().to_string(), "192.0.2.80:53");
    assert_eq!(dns.algorithm, Algorithm::SourceHash { with_port: false });
    let added = diff(
        &ClusterConfig::default(),
        &ClusterConfig { services: vec![dns.clone()], ..ClusterConfig::default() },
    );
    assert_eq!(
        added[0].to_string(),
        "+ service dns: dsr 192.0.2.80:53, dsr.vip www, algorithm source-hash, blacklist 30s"
    );
    for taken in [two(53, "vip = \"www\""), two(54, "interface = \"eth0\"")] {
        let told = printed(&parse_cluster(&taken, "c").unwrap_err());
        assert!(told.contains("service dns has 192.0.2.80 already"), "{told}");
    }
}

#[test]
fn a_server_may_be_a_listener_on_loopback_unless_its_clients_come_back() {
    let chain = |inner: &str, last: &str| {
        let text = format!(
            "[[service]]\nname = 'a'\nlisten = ['0.0.0.0:80']\nservers = ['{inner}']\n\
             [[service]]\nname = 'b'\nlisten = ['{inner}']\nservers = ['{last}']\n"
        );
        parse_cluster(&text, "c").err().map(|problems| printed(&problems)).unwrap_or_default()
    };
    assert_eq!(chain("127.0.0.1:81", "10.0.0.1:80"), "");
    assert!(chain("127.0.0.1:81", "127.0.0.1:80").contains("would loop"));
    assert!(chain("10.0.0.2:81", "10.0.0.1:80").contains("would loop"));
}

//! A tracked script is understood whole, kept as a command, or lost.

use super::keepalived::instance;
use crate::{Disposition, File, Sources};

/// What becomes of a script beside an HAProxy on port 8443: `lost`, `not needed`, or the keys of its check.
fn result(script: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("check.sh"), script).unwrap();
    let keepalived = format!("vrrp_script s {{\nscript /check.sh\n}}\n{}", instance("track_script {\ns\n}"));
    let mut sources = Sources::new(directory.path());
    for text in [&keepalived, "listen api\n bind :8443\n server a 10.0.0.1:6443\n"] {
        sources.add(File::decode("input", text.as_bytes()).unwrap(), None).unwrap();
    }
    let outcome = crate::import(&sources).unwrap();
    let verdict = outcome.notes.iter().find(|note| note.directive == "vrrp_script s").unwrap().verdict;
    let Some((_, check)) = outcome.text("cluster.toml").unwrap().split_once("[vip.check]") else {
        return verdict.to_string();
    };
    assert_eq!(verdict, Disposition::Different, "{script}");
    check.lines().skip(1).take_while(|line| !line.starts_with("interval")).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_script_that_watches_only_the_proxy_is_not_needed() {
    for script in [
        "export PORT=8443\ncurl -k https://localhost:${PORT}/",
        "curl -sI 127.0.0.1:8443/up | grep OK",
        "curl -k https://192.0.2.9:8443",
        "/usr/bin/haproxyctl show health",
        "kill -0 $(cat /run/haproxy.pid)",
        "found=$(ps ax | grep -w [h]aproxy)\n[ \"$found\" != \"\" ]",
        "for k in $(seq 1 3); do\n code=$(pgrep haproxy)\n if [[ $code == \"\" ]]; then sleep 1; else exit 0; fi\ndone\nexit 1",
        "if [ `ps -C haproxy --no-header | wc -l` -eq 0 ];then\n systemctl stop keepalived\nfi",
    ] {
        assert_eq!(result(script), "not needed", "{script}");
    }
}

#[test]
fn a_script_that_probes_another_local_port_becomes_the_check_that_agrees_with_it() {
    let api = r#"type = "https", address = "127.0.0.1:6443", path = "/""#;
    let kubeadm = "fail() {\n echo \"*** $*\" 1>&2\n exit 1\n}\ncurl -sfk https://localhost:6443/ -o /dev/null || fail local\n\
                   if ip addr | grep -q 192.0.2.9; then\n curl -sfk https://192.0.2.9:6443/ || fail virtual\nfi";
    for (script, expected) in [
        (kubeadm, api.to_owned()),
        ("PORT='6443'\ncurl -k https://localhost:$PORT/", format!(r#"{api}, expect = "200-599""#)),
        (
            "pidof haproxy && curl -fsk https://localhost:6443/ | grep -q ok",
            format!(r#"{api}, contains = "ok""#),
        ),
        (
            "code=$(curl -sko /dev/null -w '%{http_code}' https://localhost:6443/)\n[ \"$code\" = 204 ]",
            format!(r#"{api}, expect = "204""#),
        ),
        ("nc -z localhost 53", r#"type = "tcp", address = "127.0.0.1:53""#.to_owned()),
    ] {
        assert_eq!(result(script), expected, "{script}");
    }
}

#[test]
fn a_script_with_any_other_part_becomes_a_command() {
    for script in [
        "! curl -sf localhost:8008",
        "curl -sf localhost:8008 || echo down",
        "curl -sf -u a:b localhost:8008",
        "curl -s localhost:8008 | grep -v replica",
        "test -f /etc/maintenance && exit 1\ncurl -sf localhost:8008",
        "echo PING | nc localhost 6379",
        &"$(".repeat(1000),
        "f() { f; }\nf\nnc -z localhost 53",
        "test ! -f /etc/keepalived/maintenance",
    ] {
        assert_eq!(result(script), r#"command = ["/check.sh"]"#, "{script}");
    }
}

#[test]
fn a_signal_that_tests_for_a_process_becomes_a_command_that_needs_no_root() {
    let text =
        "vrrp_script s {\nscript \"killall -0 named\"\n}\n".to_owned() + &instance("track_script {\ns\n}");
    let outcome = super::import_texts(&[("lb1.conf", &text)]).unwrap();
    assert!(
        outcome.text("cluster.toml").unwrap().contains(r#"command = ["/usr/bin/env", "pidof", "named"]"#)
    );
}

#[test]
fn a_script_that_needs_root_or_the_old_pair_is_lost() {
    for script in [
        "pidof named || systemctl restart named",
        "sudo -u postgres pg_isready",
        "curl -k https://localhost:8443/ && test -f /run/ok",
        "curl -sf 192.0.2.9:8008",
        "killall -0 haproxy && test ! -f /etc/haproxy/maintenance",
        "pidof haproxy && ping -c 1 192.0.2.1",
        "systemctl is-active haproxy mysql",
        "#!/usr/bin/python3\npidof haproxy",
    ] {
        assert_eq!(result(script), "lost", "{script}");
    }
}

#[test]
fn a_script_that_only_one_node_tracks_is_lost() {
    let script = "vrrp_script s {\nscript \"/usr/bin/curl -sf http://127.0.0.1:9000/\"\n}\n";
    let (with, without) = (script.to_owned() + &instance("track_script {\ns\n}"), instance(""));
    for (files, has_check) in [([&with, &with], true), ([&with, &without], false), ([&without, &with], false)]
    {
        let outcome = super::import_texts(&[("lb1.conf", files[0]), ("lb2.conf", files[1])]).unwrap();
        assert_eq!(outcome.text("cluster.toml").unwrap().contains("[vip.check]"), has_check);
        assert_eq!(outcome.notes.iter().any(|note| note.verdict == Disposition::Lost), !has_check);
    }
}

#[test]
fn a_command_that_begins_with_sudo_is_lost() {
    let text = "vrrp_script s {\nscript \"/usr/bin/sudo pg_isready\"\n}\n".to_owned()
        + &instance("track_script {\ns\n}");
    let outcome = super::import_texts(&[("lb1.conf", &text)]).unwrap();
    assert!(!outcome.text("cluster.toml").unwrap().contains("[vip.check]"));
}

#[test]
fn several_scripts_of_an_address_become_one_command() {
    let keepalived = format!(
        "vrrp_script a {{\nscript \"/usr/bin/curl -s http://127.0.0.1:8080/\"\ninterval 3\n}}\n\
         vrrp_script b {{\nscript \"/usr/bin/test ! -e /pause\"\nfall 2\n}}\n{}",
        instance("track_script {\na\nb\n}")
    );
    let outcome = super::import_texts(&[("keepalived.conf", &keepalived)]).unwrap();
    assert_eq!(outcome.notes_with(Disposition::Lost).count(), 0);
    let text = outcome.text("cluster.toml").unwrap();
    for part in
        ["'http://127.0.0.1:8080/' && '/usr/bin/test' '!' '-e' '/pause'", "interval = \"3s\"", "fall = 2"]
    {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

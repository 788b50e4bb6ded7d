//! The traps of keepalived's grammar, each judged by the resulting model.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use cygnet_config::model::Vip;

use super::import_texts;
use crate::{Disposition, File, ImportResult, Sources};

pub(super) fn instance(lines: &str) -> String {
    format!(
        "vrrp_instance a {{\ninterface eth0\nvirtual_router_id 7\nvirtual_ipaddress {{\n192.0.2.9\n}}\n{lines}\n}}\n"
    )
}

fn import(text: &str) -> ImportResult {
    import_texts(&[("keepalived.conf", text)]).unwrap()
}

fn vip(outcome: &ImportResult) -> Vip {
    cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap().vips.remove(0)
}

#[test]
fn the_password_is_the_one_that_keepalived_sends() {
    let cases = [
        ("auth_type PASS\nauth_pass a@##B12!", Some("a@")),
        ("auth_type PASS\nauth_pass ab!cd", Some("ab")),
        ("auth_type PASS\nauth_pass \"a#b c\"", Some("a#b c")),
        ("auth_type PASS\nauth_pass a\\#b", Some("a")),
        ("auth_type PASS\nauth_pass a${_HASH}b", Some("a")),
        ("auth_type PASS\nauth_pass \"a${_HASH}b\"", Some("a#b")),
        ("auth_type PASS\nauth_pass 'abc'", Some("'abc'")),
        ("auth_type PASS\nauth_pass abc;", Some("abc;")),
        ("auth_type PASS\nauth_pass 123456789", Some("12345678")),
        ("auth_type PASS;\nauth_pass abc", None),
        ("auth_type pass\nauth_pass abc", None),
        ("auth_type PASS auth_pass abc", None),
        ("auth_pass abc", None),
    ];
    for (block, sent) in cases {
        let outcome = import(&instance(&format!("authentication {{ {block}\n}}")));
        let line = outcome.text("cluster.toml").unwrap().lines().find(|line| line.starts_with("password"));
        assert_eq!(line.and_then(|line| line.split('"').nth(1)), sent, "{block}");
        assert_eq!(outcome.files[0].private, sent.is_some());
        assert!(!format!("{:?}", outcome.notes).contains("abc"), "{block}");
    }
}

#[test]
fn state_master_and_priority_255_cancel_nopreempt() {
    let preempts = |lines| vip(&import(&instance(lines))).preempt;
    assert!(!preempts("state BACKUP\nnopreempt"));
    assert!(preempts("state MASTER\nnopreempt"));
    assert!(preempts("priority 255\nnopreempt"));
    assert!(preempts("nopreempt\npreempt"));
}

#[test]
fn the_interval_is_rounded_as_by_keepalived() {
    let millis = |lines| vip(&import(&instance(lines))).interval;
    assert_eq!(millis("advert_int 0.2"), Duration::from_secs(1));
    assert_eq!(millis("advert_int 2.5"), Duration::from_secs(3));
    assert_eq!(millis("version 3\nadvert_int 0.126"), Duration::from_millis(130));
    assert_eq!(millis("version 3\nadvert_int 100"), Duration::from_millis(40_950));
}

#[test]
fn an_instance_behind_a_missing_brace_is_reported_as_lost() {
    let first = instance("").replacen("\n\n}", "", 1);
    let outcome = import(&format!("{first}{}", instance("").replace(".9", ".10")));
    assert_eq!(outcome.virtual_addresses, 1);
    assert!(outcome.notes_with(Disposition::Lost).any(|note| note.directive == "192.0.2.10"));
}

#[test]
fn endless_expansion_is_refused_with_its_line() {
    let sequence = format!("\n~SEQ(A, 1, 999999999999) @other {}", "x".repeat(1000));
    for text in ["$A=${A}${A}\nvrrp_instance $A", "$A=x\\\n$A\n$A", &sequence] {
        let error = import_texts(&[("keepalived.conf", text)]).unwrap_err();
        assert!(error.what.starts_with("expands to more") && error.at.unwrap().line > 1, "{text}");
    }
}

#[test]
fn a_single_unicast_peer_is_reported_as_incomplete() {
    let outcome = import(&instance("unicast_peer {\n10.0.0.2\n}"));
    assert!(outcome.notes_with(Disposition::Different).any(|note| note.message.starts_with("`peers` lacks")));
    let outcome = import(&instance("unicast_src_ip 10.0.0.1/24\nunicast_peer {\n10.0.0.2/24\n}"));
    assert_eq!(outcome.notes_with(Disposition::Different).count(), 0);
    assert!(outcome.text("lb2/node.toml").unwrap().contains("\"10.0.0.2:7300\""));
}

/// The command of the only hook, with the environment of an event.
fn hook_command(outcome: &ImportResult, kind: &str) -> Command {
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    let (program, arguments) = cluster.hooks[0].command.split_first().unwrap();
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", "/usr/bin:/bin");
    command
        .env("CYGNET_EVENT_KIND", kind)
        .env("CYGNET_EVENT_NODE", "lb1")
        .env("CYGNET_EVENT_SUBJECT", "vip a");
    command
}

#[test]
fn a_notify_script_gets_its_usual_arguments() {
    let outcome = import(&instance("notify \"printf '%s|' 'a $b'\" root"));
    for (kind, state) in [("active", "MASTER"), ("standby", "BACKUP"), ("down", "FAULT")] {
        let output = hook_command(&outcome, kind).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("a $b|INSTANCE|a|{state}|"));
    }
}

#[test]
fn the_mail_hook_sends_the_event_to_the_recipients() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let (mut received, mut is_data) = (Vec::new(), false);
        stream.write_all(b"220 ready\r\n").unwrap();
        for line in BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok) {
            is_data = (is_data || line == "DATA") && line != ".";
            if line == "DATA" || !is_data {
                stream.write_all(if is_data { b"354 go\r\n" } else { b"250 ok\r\n" }).unwrap();
            }
            received.push(line);
        }
        received
    });
    let globals = format!(
        "global_defs {{\nsmtp_server 127.0.0.1 {port}\nnotification_email {{ a@b.test c@d.test }}\n}}\n"
    );
    let outcome = import(&format!("{globals}{}", instance("smtp_alert")));
    assert!(hook_command(&outcome, "active").status().unwrap().success());
    let received = server.join().unwrap();
    for line in ["RCPT TO:<a@b.test>", "RCPT TO:<c@d.test>", "Subject: lb1: vip a: active"] {
        assert!(received.iter().any(|it| it == line), "{received:?}");
    }
}

#[test]
fn the_priority_is_the_one_that_keepalived_advertises_while_all_is_well() {
    let script = "vrrp_script s {\nscript \"pidof haproxy\"\nweight 2\n}\n";
    let second = instance("").replace(" a ", " b ").replace("id 7", "id 8").replace(".9", ".10");
    let group = |option| format!("{second}vrrp_sync_group g {{\ngroup {{\na\nb\n}}\n{option}\n}}\n");
    for (lines, rest, priority) in [
        ("track_script {\ns\n}", String::new(), 102),
        ("track_script {\ns weight -20\nundefined weight 5\n}", String::new(), 100),
        ("track_script {\ns weight 7 reverse\n}", String::new(), 93),
        ("track_script {\ns\n}\ntrack_interface {\neth1 weight 10\n}", String::new(), 112),
        ("priority 253\ntrack_script {\ns\n}", String::new(), 254),
        ("track_script {\ns\n}", group(""), 100),
        ("track_script {\ns\n}", group("sync_group_tracking_weight"), 102),
    ] {
        let outcome = import(&format!("{script}{}{rest}", instance(lines)));
        let node = outcome.text("lb1/node.toml").unwrap();
        assert!(node.contains(&format!("priority = {priority}")), "{lines} {rest}: {node}");
    }
}

#[test]
fn a_file_that_ends_inside_a_block_is_reported() {
    let outcome = import(instance("").trim_end_matches(['}', '\n']));
    assert!(outcome.notes_with(Disposition::Lost).any(|note| note.directive == "end of file"));
}

#[test]
fn members_need_names_and_addresses_of_their_own() {
    for (name, address, cause) in
        [("b", "192.0.2.9", "virtual"), ("a", "10.0.0.2", "earlier"), ("b", "10.0.0.1", "earlier")]
    {
        let mut sources = Sources::new("/nonexistent");
        sources.add(File::decode("input", instance("").as_bytes()).unwrap(), None).unwrap();
        sources.members =
            [("a", "10.0.0.1"), (name, address)].map(|it| (it.0.into(), it.1.parse().unwrap())).into();
        assert!(crate::import(&sources).unwrap_err().what.contains(cause), "{name}={address}");
    }
}

#[test]
fn a_virtual_server_keeps_its_ports_and_the_choice_of_its_scheduler() {
    let service = |head: &str, lines: &str| {
        let reals = "real_server 10.0.0.1 0 {\nweight 1\n}\nreal_server 10.0.0.2 0 {\nweight 5\n}\n\
                     real_server 10.0.0.3 0 {\nweight 0\n}";
        let outcome = import(&format!("{}virtual_server {head} {{\n{lines}\n{reals}\n}}\n", instance("")));
        assert_eq!(outcome.notes_with(Disposition::Lost).collect::<Vec<_>>(), [] as [&crate::Note; 0]);
        let service = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "")
            .unwrap()
            .services
            .remove(0);
        let servers = service.servers.iter().map(|it| format!("{} x{}", it.shown_address(), it.weight));
        format!("{} {}", service.listen[0], servers.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(service("192.0.2.9 80", "lb_algo rr"), "192.0.2.9:80 10.0.0.1:80 x1 10.0.0.2:80 x1");
    assert_eq!(
        service("192.0.2.9 0", "lb_kind DR\npersistence_timeout 60"),
        "192.0.2.9:1-65535 10.0.0.1:* x1 10.0.0.2:* x5"
    );
}

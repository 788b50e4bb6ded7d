use cygnet_base::events::{CLEARED, CLIENT_REFUSED, ConditionKind, Event, Severity};

use super::*;
use crate::change::diff::diff;

fn hook(lines: &str) -> String {
    format!("{CLUSTER}[[hook]]\nname = \"chat\"\n{lines}\n")
}

fn wrong(text: &str) -> String {
    let told = printed(&parse_cluster(text, "c").unwrap_err());
    // Strip the position.
    told.split_once("hook[chat]")
        .or(told.split_once("vip[www]"))
        .map_or(told.clone(), |(_, rest)| rest.to_owned())
}

#[test]
fn a_hook_needs_events_and_an_action() {
    let events = "events = [\"active\"]\n";
    let cases = [
        (
            "events = ['active']\ncommand = ['/bin/true']\nverify = ['/bin/true']",
            ".verify: the hook does not follow an address; add latest_only = true",
        ),
        (
            "events = ['active']\nlatest_only = true\nabout = ['vip old']\ncommand = ['/a']\nverify = ['/b']",
            ".about: \"vip old\" names no [[vip]]",
        ),
        ("command = [\"/bin/true\"]", ".events: missing; add `events = [\"active\"]`"),
        ("events = []\ncommand = [\"/bin/true\"]", ".events: 0 values, not 1 to"),
        (
            "events = [\"activ\"]\ncommand = [\"/bin/true\"]",
            ".events: \"activ\" is unknown; did you mean \"active\"?",
        ),
        (
            events,
            ": the hook has neither `command` nor `url`; add command = [\"/etc/cygnet/notify.sh\"], or url = \"https://...\"",
        ),
        (
            "events = [\"active\"]\ncommand = \"/bin/true\"",
            ".command: expected a list, not a string; write command = [\"/etc/cygnet/notify.sh\", \"ARGUMENT\"]",
        ),
        (
            "events = [\"active\"]\ncommand = [\"tell.sh\"]",
            ".command: \"tell.sh\" is not an absolute path; begin it with `/`: a daemon has no meaningful working directory",
        ),
        (
            "events = [\"active\"]\ncommand = [\"/bin/true\"]\nsecret = \"/k\"",
            ".secret: a command sends no request; remove it; the command reads its secrets itself",
        ),
        (
            "events = [\"active\"]\ncommand = [\"/bin/true\"]\nurl = \"http://a/\"",
            ".url: `command` and `url` are both set; give each a [[hook]] of its own",
        ),
        (
            "events = [\"active\"]\nurl = \"https://a/\"\nheader = \"X-Key\"",
            ".header: the header has no value; add secret = \"/etc/cygnet/chat.secret\", a file that contains its value",
        ),
        (
            "events = [\"active\"]\nurl = \"https://a/\"\nheader = \"X Key\"\nsecret = \"/k\"",
            ".header: \"X Key\" is not a valid header name; write only the name, such as \"X-Api-Key\"",
        ),
        (
            "events = [\"active\"]\nurl = \"http://a/\"\n[hook.tls]",
            ".tls: the URL does not use TLS; write it with https://, or remove this",
        ),
        (
            "events = [\"active\"]\ncommand = [\"/bin/true\"]\ntimeout = \"1h\"",
            ".timeout: \"1h\" is out of range; write a duration from 1s to 10m",
        ),
    ];
    for (lines, told) in cases {
        assert!(wrong(&hook(lines)).contains(told), "{lines}\n{}", wrong(&hook(lines)));
    }
    let twice =
        format!("{}[[hook]]\nname = \"chat\"\n{events}", hook("events = [\"alert\"]\nurl = \"http://a/\""));
    assert!(wrong(&twice).contains("chat is already used by the hook chat above"), "{}", wrong(&twice));
}

#[test]
fn an_invalid_url_is_not_quoted_in_the_error() {
    for url in [
        "chat.test/s3cret",
        "ftp://chat.test/s3cret",
        "https://me:s3cret@chat.test/",
        "https:///s3cret",
        "s3cret\\n",
    ] {
        let told = wrong(&hook(&format!("events = [\"active\"]\nurl = \"{url}\"")));
        assert!(told.starts_with(".url: ") && !told.contains("s3cret"), "{told}");
    }
    let with_url =
        |url| parse_cluster(&hook(&format!("events = [\"active\"]\nurl = \"https://{url}\"")), "c").unwrap();
    let told: Vec<String> =
        diff(&with_url("a/s3cret"), &with_url("b/s3cret")).iter().map(ToString::to_string).collect();
    assert_eq!(told, ["~ hook chat: url (set) -> (another)"]);
}

#[test]
fn a_hook_matches_its_listed_events_but_never_its_own() {
    let event = |severity, subject: &str, kind: &str| {
        let (subject, kind) = (subject.to_owned(), kind.to_owned());
        Event { sequence: 1, unix_ms: 0, severity, subject, kind, what: String::new(), why: String::new() }
    };
    let wanted = |lines: &str| {
        let hook = parse_cluster(&hook(&format!("{lines}\ncommand = [\"/bin/true\"]")), "c")
            .unwrap()
            .hooks
            .remove(0);
        let all = [
            event(Severity::Info, "vip www", "active"),
            event(Severity::Info, "vip dns", "active"),
            event(Severity::Warning, "service web", "server-down"),
            event(Severity::Alert, "cluster", ""),
            event(Severity::Alert, "hook chat", "hook-failed"),
        ];
        all.map(|event| u8::from(hook.wants(&event)))
    };
    assert_eq!(wanted("events = [\"active\"]"), [1, 1, 0, 0, 0]);
    assert_eq!(
        wanted("events = [\"active\", \"server-down\"]\nabout = [\"vip www\", \"service web\"]"),
        [1, 0, 1, 0, 0]
    );
    assert_eq!(wanted("events = [\"warning\"]"), [0, 0, 0, 1, 0]);
    assert_eq!(wanted("events = [\"alert\"]"), [0, 0, 0, 1, 0]);
}

#[test]
fn a_hook_for_alerts_gets_a_dead_server_once_and_any_other_hook_gets_each_finding() {
    let all = [
        (Severity::Warning, "service web", "server-down"),
        (Severity::Info, "service web", "server-up"),
        (Severity::Warning, "service web", "detail"),
        (Severity::Warning, "machine 10.1.0.11:80", "server-down"),
        (Severity::Info, "machine 10.1.0.11:80", "server-up"),
        (Severity::Warning, "service web", "cannot-serve"),
        (Severity::Warning, "config", ""),
    ];
    for (lines, expected) in [
        ("events = ['warning']", [0, 0, 0, 1, 1, 1, 1]),
        ("events = ['server-down', 'server-up', 'alert']", [0, 0, 0, 1, 1, 1, 0]),
        ("events = ['alert']", [0; 7]),
        ("events = ['server-down', 'server-up']", [1, 1, 0, 0, 0, 0, 0]),
        ("events = ['warning']\nabout = ['service web']", [1, 0, 1, 0, 0, 1, 0]),
    ] {
        let cluster = parse_cluster(&hook(&format!("{lines}\ncommand = ['/bin/true']")), "c").unwrap();
        let wanted = all.map(|(severity, subject, kind)| {
            let (subject, kind) = (subject.to_owned(), kind.to_owned());
            let event = Event {
                sequence: 1,
                unix_ms: 0,
                severity,
                subject,
                kind,
                what: String::new(),
                why: String::new(),
            };
            u8::from(cluster.hooks[0].wants(&event))
        });
        assert_eq!(wanted, expected, "{lines}");
    }
}

#[test]
fn a_condition_triggers_a_hook_when_it_begins_and_when_it_ends() {
    let wants = |word: &str, severity, subject: &str, kind: &str| {
        let text = hook(&format!("events = [\"{word}\"]\ncommand = [\"/bin/true\"]"));
        let hook =
            model::Hook { name: "chat".to_owned(), ..parse_cluster(&text, "c").unwrap().hooks.remove(0) };
        let (subject, kind, what, why) = (subject.to_owned(), kind.to_owned(), String::new(), String::new());
        hook.wants(&Event { sequence: 1, unix_ms: 0, severity, subject, kind, what, why })
    };
    for kind in ConditionKind::ALL {
        let Some(severity) = kind.severity() else { continue };
        for word in [kind.word(), "warning", "alert"] {
            let begins = wants(word, severity, "hook other", kind.word());
            let ends = wants(word, Severity::Info, "hook other", &format!("{}{CLEARED}", kind.word()));
            let expected = word != "alert" || severity == Severity::Alert;
            assert_eq!((begins, ends), (expected, expected), "{kind:?} for {word}");
        }
    }
    assert!(wants("warning", Severity::Alert, "vip www", "down"), "an address that cannot be added");
    assert!(!wants("warning", Severity::Warning, "vip www", "down"));
    assert!(!wants("no-server", Severity::Alert, "node lb2", "node-lost"));
    assert!(!wants("alert", Severity::Alert, "hook chat", "failing-hook"), "its own failure");
    assert!(!wants("warning", Severity::Warning, "service web", CLIENT_REFUSED));
}

#[test]
fn a_vip_check_must_target_a_local_program() {
    let check = |lines: &str| with(CLUSTER, "[[service]]\n", &format!("[vip.check]\n{lines}\n[[service]]\n"));
    let good = parse_cluster(&check("type = \"dns\"\ntransport = \"udp\"\naddress = \"127.0.0.1:53\""), "c")
        .unwrap();
    let local = good.vips[0].check.clone().unwrap();
    assert_eq!(
        (local.address.to_string().as_str(), local.transport),
        ("127.0.0.1:53", model::Transport::Udp)
    );
    assert!(matches!(
        local.check.kind,
        model::CheckKind::Protocol(model::ProtocolCheck { datagrams: true, .. })
    ));
    let cases = [
        ("type = \"tcp\"", ".check.address: missing; add `address = \"127.0.0.1:53\"`"),
        (
            "address = \"192.0.2.100:53\"",
            ".check.address: 192.0.2.100:53 is not a loopback address, so the nodes would not each check their own program; have the program listen on 127.0.0.1 too, and write \"127.0.0.1:PORT\"",
        ),
        ("address = \"127.0.0.1:53\"\non_down = \"close\"", ".check.on_down: unknown key"),
        ("address = \"127.0.0.1:53\"\ntype = \"udp\"", ".check.send: a UDP check needs data to send"),
    ];
    for (lines, told) in cases {
        assert!(wrong(&check(lines)).contains(told), "{lines}\n{}", wrong(&check(lines)));
    }
}

#[test]
fn a_vip_check_can_run_a_command_whose_arguments_are_secret() {
    let check = |lines: &str| with(CLUSTER, "[[service]]\n", &format!("[vip.check]\n{lines}\n[[service]]\n"));
    let text = check("command = ['/usr/bin/mysqladmin', '-ps3cret']\nfall = 1");
    let cluster = parse_cluster(&text, "c").unwrap();
    let local = cluster.vips[0].check.as_ref().unwrap();
    assert_eq!(local.check.command().unwrap(), ["/usr/bin/mysqladmin", "-ps3cret"]);
    assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    assert!(!without_secrets(&text).contains("s3cret"));
    for (lines, expected) in [
        ("command = ['pgrep']", ".check.command: "),
        ("command = '/usr/bin/pgrep named'", "write command = ["),
        ("command = ['/bin/true']\naddress = '127.0.0.1:53'", ".check.address: it does not apply"),
        ("command = ['/bin/true']\ntype = 'http'", ".check.type: it does not apply"),
    ] {
        assert!(wrong(&check(lines)).contains(expected), "{}", wrong(&check(lines)));
    }
}

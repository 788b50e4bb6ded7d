//! Access to a node on another machine: TLS with certificates on both sides, and the permissions of a name.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use cygnet_base::authority::{Authority, Who, new_key};
use cygnet_daemon::base::api::roles::{Principal as Whom, Roles};
use cygnet_daemon::base::api::serve_remote;
use cygnet_daemon::types::configuration::PeerCheck;
use cygnet_ha::consensus::credentials::Credentials;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};

use super::fake::router;
use super::{Exit, Ran, Served, run};

/// The credentials of a node that accepts clients of this authority.
fn credentials(authority: &Authority) -> Credentials {
    let key = new_key().unwrap();
    let public = PKey::public_key_from_der(&key.public_key_to_der().unwrap()).unwrap();
    let who = Who { cluster: "demo".into(), id: 1, name: "lb1".into() };
    let certificate = authority.sign(&public, &who, 10).unwrap();
    Credentials { authority: authority.certificate.clone(), signer: None, certificate, key }
}

/// Lets the fake node accept remote clients until the process ends.
fn listen(served: &Served) -> SocketAddr {
    let (node, authority) = (Arc::clone(&served.node), served.node.world().authority.clone());
    let (reported, address) = std::sync::mpsc::sync_channel(1);
    let own = credentials(&authority);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            reported.send(listener.local_addr().unwrap()).unwrap();
            let only = |name: &str| vec![Whom::Certificate(name.to_owned())];
            let roles = Roles { operators: only("anna"), readers: only("eve") };
            let events = node.world().commands.clone();
            serve_remote(listener, move || own.clone(), router(node), roles, events).await.unwrap();
        });
    });
    address.recv().unwrap()
}

/// Creates an identity file for `name`, and returns its path.
fn access(served: &Served, name: &str) -> String {
    let file = served.directory().join(name).display().to_string();
    let made = run(served, &["access", "create", name, "--file", &file]);
    assert_eq!(made.exit, Exit::Ok, "{}", made.err);
    file
}

fn check_remote_change(served: &Served, node: SocketAddr, identity: &str, command: &[&str]) -> Ran {
    let node = node.to_string();
    run(served, &[&["--node", &node, "--identity", identity], command].concat())
}

#[test]
fn a_remote_user_is_limited_by_its_role_and_audited_by_name() {
    let served = Served::start();
    let node = listen(&served);
    let [anna, eve, mallory] = ["anna", "eve", "mallory"].map(|name| access(&served, name));
    let ask = |who: &str, command: &[&str]| check_remote_change(&served, node, who, command);
    assert_eq!(std::fs::metadata(&anna).unwrap().permissions().mode() & 0o777, 0o600);
    for reader in [&anna, &eve] {
        let ran = ask(reader, &["status"]);
        assert!(ran.exit == Exit::Ok && ran.out.starts_with("OK"), "{}{}", ran.out, ran.err);
    }
    let drain = ["server", "drain", "web", "s1", "--yes"];
    assert_eq!(ask(&anna, &drain).exit, Exit::Ok);
    let events = served.node.world().commands.after(0);
    let last = events.last().unwrap();
    assert!(last.what.contains("server drain web s1: done"), "{last:?}");
    assert!(last.why.contains("(certificate anna from 127.0.0.1)"), "{last:?}");
    let running = served.node.world().versions.first().map(|version| version.text.clone()).unwrap();
    let hook = "[[hook]]\nname = \"shell\"\nevents = [\"active\"]\ncommand = [\"/bin/sh\"]\n";
    let with_command = served.file("hook.toml", &format!("{running}{hook}"));
    for (who, command, word) in [
        (
            &anna,
            &["config", "apply", &with_command, "--yes"][..],
            "hook shell can only be set on a node itself",
        ),
        (&eve, &["server", "drain", "web", "s2", "--yes"][..], "add the name to `operators` in [remote]"),
        (&mallory, &["status"], "certificate mallory from 127.0.0.1 may neither read nor change"),
        (&anna, &["token", "create"], "on the node itself"),
        (&anna, &["upgrade", "--binary", "/bin/true", "--dry-run"], "on the node itself"),
        (&anna, &["access", "create", "bob", "--file", "/no/such/file"], "on the node itself"),
    ] {
        let ran = ask(who, command);
        assert!(ran.exit == Exit::Refused && ran.err.contains(word), "{}", ran.err);
    }
    let again = run(&served, &["access", "create", "anna", "--file", &anna]);
    assert!(again.exit == Exit::Error && again.err.contains("File exists"), "{}", again.err);
}

#[test]
fn a_dry_run_reaches_the_nodes_only_as_far_as_the_caller_is_authorised() {
    let served = Served::start();
    let node = listen(&served);
    let [anna, eve] = ["anna", "eve"].map(|name| access(&served, name));
    let objection = Some("line 1: s3cret".to_owned());
    served.node.world().peers =
        vec![PeerCheck { node: "lb2".to_owned(), reached: true, objection, is_older: false }];
    let running = served.node.world().versions[0].text.clone();
    let dry_run = |who: &str, keys: &str| {
        let service = "[[service]]\nname = 'new'\nlisten = ['10.9.0.1:80']\nhttp.balance = 'request'\n\
                       server = [{ name = 's', address = '10.9.0.2:80' }]";
        let file = served.file("c.toml", &format!("{running}\n{service}\n{keys}"));
        check_remote_change(&served, node, who, &["config", "apply", &file, "--dry-run"])
    };
    let list = |path: &str| format!("rule = [{{ clients = 'file:{path}', respond = 403 }}]");
    for (who, keys, is_checked) in [
        (&eve, String::new(), true),
        (&eve, list("/etc/cygnet/public/a"), false),
        (&anna, list("/etc/cygnet/public/a"), true),
        (&anna, list("/etc/cygnet/password"), false),
    ] {
        let ran = dry_run(who, &keys);
        assert_eq!(ran.err.contains("s3cret"), is_checked, "{keys}: {}", ran.err);
        assert_eq!(ran.out.contains("only the text was checked"), !is_checked, "{keys}: {}", ran.out);
    }
}

#[test]
fn only_an_operator_may_have_a_much_longer_text_parsed() {
    let served = Served::start();
    let node = listen(&served);
    let running = served.node.world().versions[0].text.clone();
    let file = served.file("c.toml", &format!("{running}#{}\n", "-".repeat(300_000)));
    for (who, is_refused) in [("anna", false), ("eve", true)] {
        let ran = check_remote_change(&served, node, &access(&served, who), &["config", "diff", &file]);
        assert_eq!(ran.err.contains("the limit for readers"), is_refused, "{who}: {}", ran.err);
    }
}

#[test]
fn a_remote_rollback_restores_no_command_and_a_reader_sees_no_secret() {
    let served = Served::start();
    let node = listen(&served);
    let [anna, eve] = ["anna", "eve"].map(|name| access(&served, name));
    let plain = served.node.world().versions[0].text.clone();
    let hook = "[[hook]]\nname = \"mail\"\nevents = [\"alert\"]\ncommand = [\"/bin/true\", \"s3cret\"]\n";
    let apply = |text: &str, more: &[&str]| {
        run(&served, &[&["config", "apply", &served.file("c.toml", text), "--yes", "--force"], more].concat())
    };
    // The second rollback would end a trial.
    for more in [&[][..], &["--confirm-within", "1m"]] {
        let applied = apply(&format!("{plain}{hook}"), &[]);
        assert!(
            applied.exit == Exit::Ok && !applied.out.contains("s3cret"),
            "{}{}",
            applied.out,
            applied.err
        );
        let [whole, masked] =
            [&anna, &eve].map(|who| check_remote_change(&served, node, who, &["config", "show"]).out);
        assert!(
            whole.contains("s3cret") && masked.contains("\"/bin/true\", \"(hidden)\""),
            "{whole}{masked}"
        );
        assert!(apply(&masked, &[]).err.contains("a reader's copy"));
        assert_eq!(apply(&plain, more).exit, Exit::Ok);
        let ran = check_remote_change(&served, node, &anna, &["config", "rollback", "--yes"]);
        assert!(ran.exit == Exit::Refused && ran.err.contains("command of hook mail"), "{}", ran.err);
    }
}

#[test]
fn idle_connections_do_not_block_an_operators_handshake() {
    let served = Served::start();
    let (node, anna) = (listen(&served), access(&served, "anna"));
    let _silent: Vec<_> = (0..200).map(|_| TcpStream::connect(node).unwrap()).collect();
    let began = std::time::Instant::now();
    assert_eq!(check_remote_change(&served, node, &anna, &["status"]).exit, Exit::Ok);
    assert!(began.elapsed().as_secs() < 30, "each of them could wait for its timeout");
}

/// The response to a client that requests the status with this certificate. The client trusts any server.
fn hears(node: SocketAddr, shown: Option<&Credentials>) -> Vec<u8> {
    let mut connector = SslConnector::builder(SslMethod::tls()).unwrap();
    connector.set_verify(SslVerifyMode::NONE);
    if let Some(shown) = shown {
        connector.set_certificate(&shown.certificate).unwrap();
        connector.set_private_key(&shown.key).unwrap();
    }
    let stream = TcpStream::connect(node).unwrap();
    let mut heard = Vec::new();
    // The alert arrives during the handshake, or with the first read.
    if let Ok(mut stream) = connector.build().connect("lb1", stream) {
        let _ = stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: lb1\r\nConnection: close\r\n\r\n");
        let _ = stream.read_to_end(&mut heard);
    }
    heard
}

#[test]
fn a_client_without_a_user_certificate_of_this_cluster_gets_no_response() {
    let served = Served::start();
    let node = listen(&served);
    let authority = served.node.world().authority.clone();
    let user = |authority: &Authority, days: i64| {
        let own = credentials(authority);
        let public = PKey::public_key_from_der(&own.key.public_key_to_der().unwrap()).unwrap();
        Credentials { certificate: authority.sign_user(&public, "demo", "anna", days).unwrap(), ..own }
    };
    let stranger = Authority::create("demo").unwrap();
    let refused = [None, Some(user(&stranger, 9)), Some(user(&authority, -1)), Some(credentials(&authority))];
    for shown in &refused {
        assert_eq!(hears(node, shown.as_ref()), b"");
    }
    assert!(hears(node, Some(&user(&authority, 9))).starts_with(b"HTTP/1.1 200"));
    let reported = served.node.world().commands.after(0);
    assert_eq!(reported.len(), 1, "one line a minute, whoever knocks: {reported:?}");
    assert!(reported[0].what.contains("refused a connection from 127.0.0.1"), "{reported:?}");
}

#[test]
fn an_invalid_identity_file_fails_before_connecting() {
    let served = Served::start();
    let anna = access(&served, "anna");
    let nonsense = served.file("nonsense", "hello");
    let ran = run(&served, &["--node", "127.0.0.1:1", "status"]);
    assert!(ran.exit == Exit::Usage && ran.err.contains("cygnet access create"), "{}", ran.err);
    for (file, word) in [
        (nonsense.as_str(), "it is no file of `cygnet access create`"),
        ("/no/such/file", "No such file"),
        (anna.as_str(), "cannot reach the node at 127.0.0.1:1"),
    ] {
        let ran = run(&served, &["--node", "127.0.0.1:1", "--identity", file, "status"]);
        assert!(ran.exit == Exit::Error && ran.err.contains(word), "{}", ran.err);
    }
}

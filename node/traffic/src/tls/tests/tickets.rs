//! Resumed sessions.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::secrets::TicketSet;
use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::TlsListen;
use openssl::ssl::{
    ShutdownState, Ssl, SslContext, SslMethod, SslOptions, SslSession, SslSessionCacheMode, SslStream,
    SslVerifyMode, SslVersion,
};
use parking_lot::Mutex;

use super::super::{ServerContext, Session, TICKET_KEYS_MAX, TicketKey, TicketKeys, Tickets, TlsError};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue, now, revocation_list};
use super::{End, serve_one_octet, server_with};

/// A client of the library that keeps the last session it got.
struct Resuming {
    context: SslContext,
    kept: Arc<Mutex<Option<SslSession>>>,
}

impl Resuming {
    fn new(version: SslVersion) -> Self {
        Self::showing(None, version)
    }

    /// A client with a certificate.
    fn showing(own: Option<&Pair>, version: SslVersion) -> Self {
        Self::with_options(own, version, SslOptions::empty())
    }

    fn with_options(own: Option<&Pair>, version: SslVersion, options: SslOptions) -> Self {
        let kept = Arc::new(Mutex::new(None));
        let mut builder = SslContext::builder(SslMethod::tls_client()).unwrap();
        if let Some(own) = own {
            builder.set_certificate(&own.certificate).unwrap();
            builder.set_private_key(&own.key).unwrap();
        }
        builder.set_options(options);
        builder.set_verify(SslVerifyMode::NONE);
        builder.set_max_proto_version(Some(version)).unwrap();
        builder.set_session_cache_mode(SslSessionCacheMode::CLIENT);
        let keep = kept.clone();
        builder.set_new_session_callback(move |_, session| *keep.lock() = Some(session));
        Self { context: builder.build(), kept }
    }

    /// Connects to `server` over a socket with the last session, and reads one octet. Returns whether the
    /// session was resumed.
    fn connect(&self, server: &ServerContext, name: &str) -> bool {
        self.attempt(server, name).unwrap()
    }

    /// Connects, and returns whether the session was resumed, or why the server refused the client.
    fn attempt(&self, server: &ServerContext, name: &str) -> Result<bool, TlsError> {
        let (there, here) = std::os::unix::net::UnixStream::pair().unwrap();
        let context = server.clone();
        let peer = std::thread::spawn(move || {
            let mut end = End::new(Session::accept(&context).unwrap());
            let is_resumed = serve_one_octet(&mut end, here)?;
            // The library forgets the id of a session that was not closed.
            end.session.close(&mut end.scratch);
            Ok(is_resumed)
        });
        let mut ssl = Ssl::new(&self.context).unwrap();
        ssl.set_hostname(name).unwrap();
        if let Some(session) = self.kept.lock().take() {
            ssl = with_session(ssl, &session);
        }
        let mut stream = SslStream::new(ssl, there).unwrap();
        // In TLS 1.3 the client learns of a refusal when it reads.
        let served = stream.connect().is_ok() && stream.ssl_read(&mut [0; 9]).is_ok_and(|length| length == 1);
        if !served {
            return Err(peer.join().unwrap().unwrap_err());
        }
        let resumed = stream.ssl().session_reused();
        // The callback is not called for a ticket that TLS 1.2 renews.
        if resumed && stream.ssl().version2() == Some(SslVersion::TLS1_2) {
            *self.kept.lock() = stream.ssl().session().map(ToOwned::to_owned);
        }
        // Without this the library considers the session broken.
        stream.set_shutdown(ShutdownState::SENT | ShutdownState::RECEIVED);
        assert_eq!(peer.join().unwrap(), Ok(resumed), "both sides say the same");
        Ok(resumed)
    }
}

/// Unsafe in the crate's interface, because a session must belong to the same context: here it does.
fn with_session(mut ssl: Ssl, session: &SslSession) -> Ssl {
    cygnet_netlink::tls::ssl::resume(&mut ssl, session).unwrap();
    ssl
}

const VERSIONS: [SslVersion; 2] = [SslVersion::TLS1_2, SslVersion::TLS1_3];

#[test]
fn a_client_that_uses_each_ticket_once_resumes_every_time() {
    let pki = Pki::new();
    let context = server_with(&pki.listen("a.test"), &Arc::new(TicketKeys::random().unwrap()));
    for version in VERSIONS {
        let client = Resuming::new(version);
        assert!(!client.connect(&context, "a.test"));
        assert_eq!([(); 3].map(|()| client.connect(&context, "a.test")), [true; 3], "{version:?}");
    }
}

#[test]
fn a_session_outlives_one_rotation_and_its_ticket_is_renewed_but_not_two() {
    let pki = Pki::new();
    for version in VERSIONS {
        let keys = Arc::new(TicketKeys::random().unwrap());
        let context = server_with(&pki.listen("a.test"), &keys);
        let client = Resuming::new(version);
        assert!(!client.connect(&context, "a.test"));
        for _ in 0..3 {
            keys.rotate(TicketKey::random().unwrap());
            assert!(
                client.connect(&context, "a.test"),
                "sealed with the previous key, and renewed with the current"
            );
        }
        keys.rotate(TicketKey::random().unwrap());
        keys.rotate(TicketKey::random().unwrap());
        assert!(!client.connect(&context, "a.test"), "that key is gone");
    }
}

#[test]
fn nodes_with_the_same_keys_and_files_resume_each_others_sessions() {
    let pki = Pki::new();
    let listen = pki.listen("a.test");
    let (ours, theirs) = (TicketKeys::random().unwrap(), Arc::new(TicketKeys::random().unwrap()));
    let first = server_with(&listen, &Arc::new(TicketKeys::random().unwrap()));
    let second = server_with(&listen, &theirs);
    let client = Resuming::new(SslVersion::TLS1_3);
    assert!(!client.connect(&first, "a.test"));
    assert!(!client.connect(&second, "a.test"), "other keys");
    let shared = theirs.keys()[0].as_bytes().to_owned();
    ours.set(TicketKey::from_bytes(shared), []);
    let third = server_with(&listen, &Arc::new(ours));
    assert!(client.connect(&third, "a.test"));
}

#[test]
fn a_session_of_one_name_is_not_resumed_at_another() {
    let pki = Pki::new();
    let listen = TlsListen { names: Some(pki.path("names")), ..pki.listen("a.test") };
    pki.store("names/b.test", &pki.leaf("b.test"));
    let context = server_with(&listen, &Arc::new(TicketKeys::random().unwrap()));
    for version in VERSIONS {
        let client = Resuming::new(version);
        assert!(!client.connect(&context, "a.test"));
        assert!(!client.connect(&context, "b.test"));
        assert!(client.connect(&context, "b.test"));
    }
}

#[test]
fn a_session_is_resumed_with_a_renewed_certificate_or_another_one_for_the_same_names() {
    let (here, there) = (Pki::new(), Pki::new());
    let keys = Arc::new(TicketKeys::random().unwrap());
    let (first, second) =
        (server_with(&here.listen("a.test"), &keys), server_with(&there.listen("a.test"), &keys));
    for version in VERSIONS {
        let client = Resuming::new(version);
        assert!(!client.connect(&first, "a.test"));
        assert!(client.connect(&second, "a.test"));
    }
}

#[test]
fn a_session_is_not_resumed_at_a_service_with_other_rules_for_clients() {
    let pki = Pki::new();
    let keys = Arc::new(TicketKeys::random().unwrap());
    let open = pki.listen("a.test");
    let asking = TlsListen { client_authorities: Some(pki.path("root.pem")), ..open.clone() };
    let others = TlsListen { client_authorities: Some(pki.path("authority.pem")), ..open.clone() };
    let directory = |name: &str, authority: &Pair| {
        hashed(&pki, name, authority);
        TlsListen { client_authorities_directory: Some(pki.path(name)), ..open.clone() }
    };
    let directories = [directory("one", &pki.root), directory("two", &pki.authority)];
    let rules = [&[open.clone(), asking, others][..], &directories].concat();
    let services: Vec<ServerContext> = rules.iter().map(|listen| server_with(listen, &keys)).collect();
    for version in VERSIONS {
        for (from, first) in services.iter().enumerate() {
            for (to, second) in services.iter().enumerate() {
                let client = Resuming::new(version);
                assert!(!client.connect(first, "a.test"));
                assert_eq!(client.connect(second, "a.test"), from == to, "{version:?} from {from} to {to}");
            }
        }
    }
}

#[test]
fn neither_tickets_nor_ids_resume_at_another_site_of_the_port() {
    let pki = Pki::new();
    let alice = issue("alice", Some(&pki.root), LEAF);
    let keys = Arc::new(TicketKeys::random().unwrap());
    // All but the last have one certificate, so only their guards differ.
    let open = pki.listen("*.a.test");
    let optional = TlsListen { client_authorities: Some(pki.path("root.pem")), ..open.clone() };
    let required = TlsListen { client_required: true, ..optional.clone() };
    let list = pki.write("root.crl", &revocation_list(&pki.root, &[], LEAF.life));
    let revoking = TlsListen { client_revocations: Some(list), ..required.clone() };
    let sites = [
        ("open.a.test", open),
        ("optional.a.test", optional),
        ("required.a.test", required),
        ("revoking.a.test", revoking),
        ("b.test", TlsListen::new(pki.store_together("b.pem", &pki.leaf("b.test")))),
    ];
    let new_port = || {
        let contexts = sites.iter().map(|(name, listen)| (*name, Some(server_with(listen, &keys))));
        server_with(&sites[0].1, &keys).with_sites(HostMap::new(contexts))
    };
    let port = new_port();
    let with_tickets = VERSIONS.map(|version| (version, SslOptions::empty()));
    for (version, options) in with_tickets.into_iter().chain([(SslVersion::TLS1_2, SslOptions::NO_TICKET)]) {
        // A node without any handshake so far, as after a failover.
        let standby = new_port();
        for (from, _) in &sites {
            for (to, _) in &sites {
                let case = format!("{version:?}, {options:?}, from {from} to {to}");
                for (node, has_session) in [(&port, true), (&standby, options.is_empty())] {
                    let client = Resuming::with_options(Some(&alice), version, options);
                    assert!(!client.connect(&port, from), "{case}");
                    assert_eq!(client.connect(node, to), has_session && from == to, "{case}");
                }
            }
        }
        let stranger = Resuming::with_options(None, version, options);
        assert!(!stranger.connect(&port, "open.a.test"));
        assert!(matches!(stranger.attempt(&port, "required.a.test"), Err(TlsError::Certificate(_))));
    }
}

/// Puts an authority into a directory as `openssl rehash` does.
fn hashed(pki: &Pki, directory: &str, authority: &Pair) -> PathBuf {
    let hash = authority.certificate.subject_name_hash();
    pki.write(&format!("{directory}/{hash:08x}.0"), &authority.certificate.to_pem().unwrap())
}

#[test]
fn a_ca_removed_from_its_directory_is_no_longer_trusted() {
    let pki = Pki::new();
    let alice = issue("alice", Some(&pki.root), LEAF);
    let stranger = issue(&pki.root_name(), None, Wish { authority: true, ..LEAF });
    let remove = |file: &Path| std::fs::remove_file(file).unwrap();
    // Written in place, so that the directory itself does not change.
    let replace = |file: &Path| std::fs::write(file, stranger.certificate.to_pem().unwrap()).unwrap();
    let listen = TlsListen {
        client_authorities_directory: Some(pki.path("clients")),
        client_required: true,
        ..pki.listen("a.test")
    };
    for (version, take_away) in VERSIONS.into_iter().flat_map(|version| {
        let ways: [&dyn Fn(&Path); 2] = [&remove, &replace];
        ways.map(|way| (version, way))
    }) {
        let file = hashed(&pki, "clients", &pki.root);
        let keys = Arc::new(TicketKeys::random().unwrap());
        let (context, other) = (server_with(&listen, &keys), server_with(&listen, &keys));
        let client = Resuming::showing(Some(&alice), version);
        assert!(!client.connect(&other, "a.test"));
        assert!(client.connect(&context, "a.test"), "the other node has the same authorities");
        assert_eq!(context.refresh().changed, 0);
        take_away(&file);
        assert_eq!(context.refresh().changed, 1);
        for how in ["with her session", "without"] {
            let refused = client.attempt(&context, "a.test");
            assert!(matches!(refused, Err(TlsError::Certificate(_))), "{version:?}, {how}: {refused:?}");
        }
    }
}

/// Where a session is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Brief {
    Certificate,
    Authority,
}

#[test]
fn resumption_ends_when_the_client_certificate_or_its_ca_expires() {
    /// The lifetime in seconds. With just one, a session might start in its last second, and no test could see it
    /// expire.
    const LIFE: i64 = 2;
    let pki = Pki::new();
    let listen = pki.listen("a.test");
    let come_back = |version, brief| {
        let ends = now() + LIFE;
        let life = |of| (-DAY, if of == brief { LIFE } else { DAY });
        let wish = Wish { life: life(Brief::Authority), authority: true };
        let authority = issue(&format!("{version:?} {brief:?}"), None, wish);
        let alice = issue("alice", Some(&authority), Wish { life: life(Brief::Certificate), ..LEAF });
        let ends_at_last = now() + LIFE;
        let both = [&pki.root, &authority].map(|one| one.certificate.to_pem().unwrap()).concat();
        let authorities = pki.write(&format!("{version:?}-{brief:?}.pem"), &both);
        let listen =
            TlsListen { client_authorities: Some(authorities), client_required: true, ..listen.clone() };
        let keys = Arc::new(TicketKeys::random().unwrap());
        let context = server_with(&listen, &keys);
        let client = Resuming::showing(Some(&alice), version);
        let renewed = Resuming::showing(Some(&issue("alice", Some(&pki.root), LEAF)), version);
        loop {
            // One more second, because the library's clock is a little late.
            let ended = now() > ends_at_last + 1;
            // Each resumed session gets a new ticket.
            keys.rotate(TicketKey::random().unwrap());
            match client.attempt(&context, "a.test") {
                Ok(_) => assert!(!ended, "{version:?}: let in though the {brief:?} has ended"),
                Err(TlsError::Certificate(_)) => break,
                Err(other) => panic!("{version:?}: {other}"),
            }
            renewed.kept.lock().clone_from(&client.kept.lock());
            std::thread::sleep(Duration::from_millis(50));
        }
        assert!(now() >= ends, "{version:?}, {brief:?}: refused too early");
        assert!(
            !renewed.connect(&context, "a.test"),
            "{version:?}, {brief:?}: the session of the old one does not go on"
        );
    };
    // In parallel, because they wait for the same second.
    std::thread::scope(|threads| {
        for version in VERSIONS {
            for brief in [Brief::Certificate, Brief::Authority] {
                threads.spawn(move || come_back(version, brief));
            }
        }
    });
}

fn current(tickets: &Tickets) -> TicketKey {
    tickets.keys().keys()[0].clone()
}

#[test]
fn tickets_use_the_cluster_key_if_there_is_one_and_else_the_nodes_own() {
    let key = || TicketKey::random().unwrap();
    let tickets = Tickets::random().unwrap();
    let own = current(&tickets);
    let (first, second, third) = (key(), key(), key());
    // Announced: this node can decrypt tickets of the key before it learns that the key is in use.
    tickets.share(&TicketSet { current: None, others: vec![first.clone()] });
    assert_eq!(tickets.keys().keys(), [own.clone(), first.clone()]);
    let shared = TicketSet { current: Some(second.clone()), others: vec![third.clone(), first.clone()] };
    tickets.share(&shared);
    assert_eq!(tickets.keys().keys(), [second, third, first, own.clone()], "also what was sealed before");
    tickets.rotate_own().unwrap();
    assert!(!tickets.keys().keys().contains(&own), "until that is too old");
    tickets.share(&TicketSet::default());
    assert_eq!(tickets.keys().keys().len(), 2);
}

#[test]
fn own_keys_rotate_and_their_number_is_bounded() {
    let tickets = Tickets::random().unwrap();
    let first = current(&tickets);
    tickets.rotate_own().unwrap();
    let keys = tickets.keys().keys();
    assert_eq!((keys.len(), &keys[1]), (2, &first));
    assert_ne!(keys[0], first);
    let many = || std::iter::repeat_with(|| TicketKey::random().unwrap()).take(9);
    tickets.keys().set(TicketKey::random().unwrap(), many());
    assert_eq!(tickets.keys().keys().len(), TICKET_KEYS_MAX);
    let shared = TicketSet { current: Some(TicketKey::random().unwrap()), others: Vec::new() };
    tickets.share(&shared);
    for text in [format!("{tickets:?}"), format!("{shared:?}"), format!("{:?}", current(&tickets))] {
        assert!(text.contains("TicketKey(..)") && !text.contains("TicketKey(["), "no key in a log: {text}");
    }
}

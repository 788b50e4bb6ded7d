//! Decodes hand-over messages from arbitrary and from corrupted bytes, with the body of the fuzz target.

#[path = "../../../cluster-tests/fuzz/bodies/upgrade.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod body;

use cygnet_daemon::compat::ProcessFields;
use cygnet_daemon::shared::upgrade_protocol::message::{Go, Message, Name, State};
use cygnet_daemon::types::upgrade::Program;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

fn words() -> [Message; 6] {
    let program = Program { version: "0.6.0".into(), pid: 7, release: Some(20) };
    let names = vec![
        Name::Tcp(([192, 0, 2, 1], 80).into()),
        Name::Earlier {
            program: program.clone(),
            connections: 5,
            age_ms: 7,
            compat: ProcessFields::default(),
        },
    ];
    [
        Message::here(program),
        Message::State(Box::default()),
        Message::State(Box::new(State { text: "[[vip]]\n\u{1}\"".into(), ..State::default() })),
        Message::Sockets(names),
        Message::Go(Go {
            held: vec!["www".into()],
            has_clients: false,
            features: [("down".to_owned(), serde_json::json!([["web", "s1"]]))].into_iter().collect(),
        }),
        Message::End { within_ms: u64::MAX },
    ]
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes in vec(any::<u8>(), 0..4096)) {
        body::upgrade(&bytes);
    }

    #[test]
    fn a_corrupted_message_decodes_to_another_one_or_fails(which in 0..6_usize, at in any::<Index>(), byte in any::<u8>()) {
        let mut bytes = words()[which].encode().expect("it is short");
        let at = at.index(bytes.len());
        bytes[at] = byte;
        body::upgrade(&bytes);
    }
}

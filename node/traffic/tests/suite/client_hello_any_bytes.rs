//! The first bytes of a TLS client: any bytes, and a real hello with damage. The body is shared with the fuzz
//! target.

#[path = "../../../../cluster-tests/fuzz/bodies/client_hello.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod body;

use cygnet_config::model::TlsConnect;
use cygnet_traffic::tls::client_hello::{Hello, peek};
use cygnet_traffic::tls::{ClientContext, Scratch, Session};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

/// The ClientHello that the TLS library sends to a server called `name`.
fn hello(name: &str) -> Vec<u8> {
    let context =
        ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).expect("a context");
    let mut scratch = Scratch::new();
    Session::connect_offering(&context, Some(name), Some(b"h2"))
        .expect("a session")
        .handshake(&mut scratch)
        .expect("a hello");
    scratch.output
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes in vec(any::<u8>(), 0..400)) {
        body::client_hello(&bytes);
    }

    #[test]
    fn a_damaged_hello_causes_no_panic(damage in vec((any::<Index>(), any::<u8>()), 1..6), end in any::<Index>()) {
        let mut bytes = hello("www.example.org");
        let is_hello = matches!(peek(&bytes), Hello::Hello { .. });
        prop_assert!(is_hello);
        for (place, octet) in &damage {
            let place = place.index(bytes.len());
            bytes[place] = *octet;
        }
        body::client_hello(&bytes);
        body::client_hello(&bytes[..end.index(bytes.len())]);
    }
}

//! The TLS library with memory of ours. In a file of its own, as that must be settled before anything has used the library.
#![cfg(not(feature = "fast-tls"))]

use std::sync::mpsc::sync_channel;

use cygnet_netlink::tls::ssl::{manage_memory, reusing_memory};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::sign::{Signer, Verifier};

const TEXT: &[u8] = b"what was signed";

fn new_key() -> PKey<Private> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).expect("the curve");
    PKey::from_ec_key(EcKey::generate(&group).expect("a key")).expect("a key")
}

#[test]
fn tls_library_reuses_memory_also_when_another_thread_frees_it() {
    assert!(manage_memory(), "nothing has used the library");
    let (sender, receiver) = sync_channel(16);
    let signing = std::thread::spawn(move || {
        reusing_memory(|| {
            for _ in 0..300 {
                let key = new_key();
                let mut signer = Signer::new(MessageDigest::sha256(), &key).expect("a signer");
                let signature = signer.sign_oneshot_to_vec(TEXT).expect("signed");
                drop(signer);
                sender.send((key, signature)).expect("somebody listens");
            }
        });
    });
    reusing_memory(|| {
        for (key, signature) in receiver {
            let mut verifier = Verifier::new(MessageDigest::sha256(), &key).expect("a verifier");
            assert!(verifier.verify_oneshot(&signature, TEXT).expect("verified"));
        }
    });
    signing.join().expect("no panic");
}

use proptest::prelude::*;

use super::*;
use crate::state::{
    Command, ConfirmConfig, EntryEffect, Kind, PutConfig, ReturnConfig, SnapshotError, State,
};

fn put(name: &str, replace: bool) -> Command {
    let (name, encrypted, author) = (name.to_owned(), vec![7; 99], "anna".to_owned());
    Command::new(Kind::PutCertificate(PutCertificate { name, encrypted, replace, author, unix_ms: 5 }))
}

fn remove(name: &str) -> Command {
    Command::new(Kind::RemoveCertificate(RemoveCertificate { name: name.to_owned() }))
}

/// A configuration that uses these certificates.
fn config(names: &[&str], confirm_within_ms: Option<u64>) -> Command {
    let certificates = names.iter().map(ToString::to_string).collect();
    Command::new(Kind::PutConfig(PutConfig { certificates, confirm_within_ms, ..PutConfig::default() }))
}

fn apply(state: &mut State, command: &Command) -> Result<(), Refusal> {
    match state.apply(state.index() + 1, command).unwrap() {
        EntryEffect::Refused(refusal) => Err(refusal),
        _ => Ok(()),
    }
}

fn names(state: &State) -> Vec<&str> {
    state.certificates().iter().map(|(name, _)| name).collect()
}

#[test]
fn add_refuses_an_existing_name_and_replace_a_missing_one() {
    let mut state = State::default();
    let shop = || "shop".to_owned();
    assert_eq!(apply(&mut state, &put("shop", true)), Err(Refusal::CertificateUnknown { name: shop() }));
    apply(&mut state, &put("shop", false)).unwrap();
    let known = apply(&mut state, &put("shop", false)).unwrap_err();
    assert_eq!(known, Refusal::CertificateKnown { name: shop() });
    assert!(known.to_string().contains("`cygnet certificate replace shop`"), "{known}");
    apply(&mut state, &put("shop", true)).unwrap();
    apply(&mut state, &remove("shop")).unwrap();
    assert_eq!(apply(&mut state, &remove("shop")), Err(Refusal::CertificateUnknown { name: shop() }));
}

#[test]
fn certificate_used_by_the_configuration_or_its_rollback_cannot_be_removed() {
    let mut state = State::default();
    let missing = apply(&mut state, &config(&["a"], None)).unwrap_err();
    assert_eq!((missing, state.version()), (Refusal::CertificateUnknown { name: "a".to_owned() }, 0));
    apply(&mut state, &put("a", false)).unwrap();
    apply(&mut state, &put("b", false)).unwrap();
    apply(&mut state, &config(&["a"], None)).unwrap();
    apply(&mut state, &config(&["b"], Some(1000))).unwrap();
    for name in ["a", "b"] {
        let used = Refusal::CertificateUsed { name: name.to_owned() };
        assert_eq!(apply(&mut state, &remove(name)), Err(used), "{name}");
    }
    let back = ReturnConfig { version: 2, ..ReturnConfig::default() };
    let mut returned = state.clone();
    apply(&mut returned, &Command::new(Kind::ReturnConfig(back))).unwrap();
    apply(&mut returned, &remove("b")).unwrap();
    assert!(apply(&mut returned, &remove("a")).is_err(), "it came back with its certificate");
    let confirm = ConfirmConfig { version: 2, ..ConfirmConfig::default() };
    apply(&mut state, &Command::new(Kind::ConfirmConfig(confirm))).unwrap();
    apply(&mut state, &remove("a")).unwrap();
    assert_eq!(names(&state), ["b"]);
}

#[test]
fn number_and_size_are_bounded() {
    let mut state = State::default();
    for number in 0..CERTIFICATES_MAX {
        apply(&mut state, &put(&number.to_string(), false)).unwrap();
    }
    assert_eq!(apply(&mut state, &put("more", false)), Err(Refusal::TooManyCertificates));
    apply(&mut state, &put("7", true)).unwrap();
    assert_eq!(State::restore(&state.snapshot()), Ok(state));
    let long = |encrypted| {
        Command::new(Kind::PutCertificate(PutCertificate { encrypted, ..PutCertificate::default() }))
    };
    assert!(long(vec![0; ENCRYPTED_CERTIFICATE_MAX]).check().is_ok());
    assert!(long(vec![0; ENCRYPTED_CERTIFICATE_MAX + 1]).check().is_err());
    let all = vec!["a"; CERTIFICATES_MAX + 1];
    assert!(config(&all, None).check().is_err());
}

#[test]
fn a_snapshot_with_a_certificate_twice_or_too_many_is_refused() {
    let one = WireCertificate { name: "a".to_owned(), ..WireCertificate::default() };
    let wire = |changes, kept: &[WireCertificate]| WireCertificates { changes, kept: kept.to_vec() };
    let named = |n: usize| WireCertificate { name: n.to_string(), ..WireCertificate::default() };
    assert!(Certificates::from_wire(wire(1, std::slice::from_ref(&one))).is_some());
    assert_eq!(Certificates::from_wire(wire(2, &[one.clone(), one.clone()])), None);
    assert_eq!(Certificates::from_wire(wire(0, std::slice::from_ref(&one))), None, "it never came in");
    let many: Vec<_> = (0..=CERTIFICATES_MAX).map(named).collect();
    assert_eq!(Certificates::from_wire(wire(999, &many)), None);
    let long = WireCertificate { encrypted: vec![0; ENCRYPTED_CERTIFICATE_MAX + 1], ..one };
    assert_eq!(Certificates::from_wire(wire(1, &[long])), None);
    let kept = EncryptedCertificate { put_ms: 1, author: String::new(), encrypted: Vec::new() };
    let kept = ["a", "b"].map(|name| (name.to_owned(), Arc::new(kept.clone()))).into();
    let state = State { certificates: Arc::new(Certificates { changes: 1, kept }), ..State::default() };
    assert!(matches!(State::restore(&state.snapshot()), Err(SnapshotError::Content(_))));
}

#[test]
fn debug_output_hides_encrypted_certificates() {
    let mut state = State::default();
    apply(&mut state, &put("shop", false)).unwrap();
    let text = format!("{state:?}");
    assert!(text.contains("EncryptedCertificate(by anna") && !text.contains("7, 7, 7"), "{text}");
}

proptest! {
    #[test]
    fn configuration_never_lacks_a_certificate_after_any_order_of_commands(
        wishes in proptest::collection::vec((0u8..6, "[abc]", 0u64..9), 0..60)
    ) {
        let mut state = State::default();
        for (kind, name, version) in wishes {
            let command = match kind {
                0 => put(&name, false),
                1 => put(&name, true),
                2 => remove(&name),
                3 => config(&[&name], None),
                4 => config(&[&name], Some(1000)),
                _ => Command::new(Kind::ReturnConfig(ReturnConfig { version, ..ReturnConfig::default() })),
            };
            let _ = apply(&mut state, &command);
            let current = state.configuration().current();
            let needed = current.map(|version| version.certificates.clone()).unwrap_or_default();
            prop_assert_eq!(state.certificates().lacks(&needed), None);
        }
        let restored = State::restore(&state.snapshot());
        prop_assert_eq!(restored, Ok(state));
    }
}

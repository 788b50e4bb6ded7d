use std::time::{Duration, Instant};

use super::*;

const LONG: &str = "a password that is longer than the sixty-four bytes of a SHA-512 digest, für";
/// Hashes of `secret` and of [`LONG`], from `openssl passwd` and libxcrypt.
const HASHES: [(&str, &str); 9] = [
    ("secret", "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"),
    ("secret", "$apr1$r31abcde$SZEN.U5sWGGNcv9YsUrqI."),
    ("secret", "$5$saltstring$C3o4O1TC6aRHF4FI.QSZMXtHbaj2gSXr4sUc/3NcUi."),
    (
        "secret",
        "$6$rounds=1000$saltstring$2BkAo106CG84raQcWpAlhyy6TSSkAsL1nfvBCoezLYyerUzY2l8axTvq6NynEt7SQAx3/cdop9ds0po8uaeHq0",
    ),
    ("secret", "$5$my_salt$DCnlS0J1OEtiUgwlffveFqjmpJRH5lwbtpMOlSSoPq1"),
    (LONG, "$2b$04$abcdefghijklmnopqrstuu/.r/Yb8G.gc983drPJk54k1zlAPZw72"),
    (LONG, "$apr1$x$1n4YVnyfLWZmhMn0UcSgU0"),
    (LONG, "$5$0123456789abcdef$AmbUQtM5UzG1B.C8jcPUG0so97s43iCLvGTkDLTJNkA"),
    (LONG, "$6$x$0YtoeVlcsd09WTovAegdaHpj94nrvoqZSt.W7eaMLWfik8cig/XfJAo5bcdXM45ajuxI/pDjOxtj46Pt7Cs2R."),
];

fn parse(text: &str) -> Result<Arc<Passwords>, String> {
    Passwords::parse((1..).zip(text.lines())).map(Arc::new)
}

fn basic(credentials: &str) -> Vec<u8> {
    format!("Basic {}", openssl::base64::encode_block(credentials.as_bytes())).into_bytes()
}

fn final_verdict(passwords: &Arc<Passwords>, authorization: &[u8]) -> PasswordResult {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        match passwords.check(authorization) {
            PasswordResult::Pending if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(1));
            }
            verdict => return verdict,
        }
    }
}

#[test]
fn each_scheme_agrees_with_other_programs() {
    for (password, text) in HASHES {
        let hash = PasswordHash::parse(text).unwrap();
        assert!(hash.verify(password.as_bytes()), "{text}");
        assert!(!hash.verify(b"Secret") && !hash.verify(b""), "{text}");
    }
}

#[test]
fn a_password_is_hashed_once_and_never_by_the_caller() {
    let passwords = parse(&format!("anna:{}:a comment", HASHES[0].1)).unwrap();
    assert_eq!(passwords.check(&basic("anna:secret")), PasswordResult::Pending);
    assert_eq!(final_verdict(&passwords, &basic("anna:secret")), PasswordResult::Accepted);
    for wrong in ["anna:wrong", "bob:secret", "anna:", ":"] {
        assert_eq!(final_verdict(&passwords, &basic(wrong)), PasswordResult::Rejected, "{wrong}");
        assert_eq!(passwords.check(&basic(wrong)), PasswordResult::Rejected, "{wrong}");
    }
    assert_eq!(passwords.check(&basic("anna:secret")), PasswordResult::Accepted);
}

#[test]
fn malformed_credentials_cost_no_hash() {
    let passwords = parse(&format!("anna:{}", HASHES[0].1)).unwrap();
    let too_long = basic(&format!("anna:{}", "x".repeat(CREDENTIALS_MAX)));
    for header in [&b""[..], b"Basic", b"Basic !!!!", b"Bearer YW5uYTpzZWNyZXQ=", &basic("anna"), &too_long] {
        assert_eq!(passwords.check(header), PasswordResult::Rejected);
    }
}

#[test]
fn an_invalid_line_is_reported_without_its_content() {
    let good = HASHES[0].1;
    for (text, error) in [
        ("anna:s3cret".to_owned(), "line 1 is not a user with a hash"),
        (format!("anna:{good}\nbob:{}", &good[..50]), "line 2 has a damaged hash"),
        (format!("anna:{}", good.replace("$04$", "$31$")), "line 1 has a hash that takes too long"),
        (format!("anna:{good}\nanna:{good}"), "line 2 repeats user anna"),
    ] {
        let found = parse(&text).unwrap_err();
        assert!(found.starts_with(error) && !found.contains("s3cret") && !found.contains('$'), "{found}");
    }
}

#[test]
fn a_file_may_have_the_lines_of_access_hash() {
    let hash = HASHES[0].1;
    let passwords =
        parse(&format!("\"anna\" = \"{hash}\"\n\"a\\\\b = c\" = \"{hash}\"\nbob:{hash}")).unwrap();
    for user in ["anna", "a\\b = c", "bob"] {
        assert_eq!(final_verdict(&passwords, &basic(&format!("{user}:secret"))), PasswordResult::Accepted);
    }
    assert_eq!(final_verdict(&passwords, &basic("anna:wrong")), PasswordResult::Rejected);
    assert!(parse("\"anna\" = \"secret\"").is_err());
}

#[test]
fn an_edit_keeps_the_accepted_passwords_of_unchanged_users() {
    let [(_, hash), (_, other_hash), ..] = HASHES;
    let before = parse(&format!("anna:{hash}\nbert:{hash}\ncarl:{hash}")).unwrap();
    for user in ["anna", "bert", "carl"] {
        assert_eq!(final_verdict(&before, &basic(&format!("{user}:secret"))), PasswordResult::Accepted);
    }
    let after = parse(&format!("anna:{hash}\nbert:{other_hash}")).unwrap();
    after.inherit(&before);
    assert_eq!(after.check(&basic("anna:secret")), PasswordResult::Accepted);
    assert_eq!(after.check(&basic("bert:secret")), PasswordResult::Pending);
    assert_eq!(final_verdict(&after, &basic("carl:secret")), PasswordResult::Rejected);
}

#[test]
fn a_password_that_is_verified_after_an_edit_counts_for_the_new_file_too() {
    let [(_, hash), (_, other_hash), ..] = HASHES;
    let before = parse(&format!("anna:{hash}\nbert:{hash}")).unwrap();
    let after = parse(&format!("anna:{hash}\nbert:{other_hash}")).unwrap();
    after.inherit(&before);
    // One thread verifies them in turn, so the first has been passed on when the second is known.
    for user in ["anna", "bert"] {
        assert_eq!(final_verdict(&before, &basic(&format!("{user}:secret"))), PasswordResult::Accepted);
    }
    assert_eq!(after.check(&basic("anna:secret")), PasswordResult::Accepted);
    assert_eq!(after.check(&basic("bert:secret")), PasswordResult::Pending);
}

//! The reader and the real `haproxy -c` judge the same files.

use std::process::Command;

use super::{cluster, import_bytes, losses};

const ENVIRONMENT: [(&str, &str); 2] = [("PORT", "81"), ("OPTIONS", "weight 7")];
const TIMEOUTS: &str = "defaults\n timeout connect 1s\n timeout client 9s\n timeout server 9s\n";
const WEB: &str = "listen web\n bind 127.0.0.1:80\n";

fn haproxy_accepts(bytes: &[u8]) -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let mut haproxy = Command::new("haproxy");
    haproxy.env_clear().env("PATH", "/usr/local/sbin:/usr/sbin:/usr/bin").envs(ENVIRONMENT);
    haproxy.args(["-c", "-f"]).arg(file.path()).output().expect("haproxy is installed").status.success()
}

fn web(lines: &str) -> Vec<u8> {
    format!("{TIMEOUTS}{WEB}{lines}\n").into_bytes()
}

#[track_caller]
fn assert_read(bytes: &[u8], expected: &str) {
    let outcome = import_bytes(bytes, &ENVIRONMENT).unwrap();
    assert!(cluster(&outcome).contains(expected), "no {expected} in\n{}", cluster(&outcome));
    assert_eq!(losses(&outcome), "", "{expected}");
}

/// Where a trap hides words, they are ones that HAProxy would refuse.
#[test]
fn files_that_haproxy_accepts_keep_their_meaning() {
    let server = " server a 10.0.0.1:80";
    for (lines, expected) in [
        (format!("{server} weight 3#nonsense"), "weight = 3"),
        (format!("{server} weight '3' \"backup\""), "weight = 3, backup = true"),
        (
            format!("{server} check\n option httpchk GET / HTTP/1.1\n http-check expect string a\\ b\\#c"),
            "contains = \"a b#c\"",
        ),
        (format!("{server} check\n option tcp-check\n tcp-check send \\x41\\r\\n"), r#"send = "A\r\n""#),
        (format!("{server} check\n option tcp-check\n tcp-check send '$PORT\\n'"), r"send = '$PORT\n'"),
        (" server a \"10.0.0.1:$PORT\"".to_owned(), "10.0.0.1:81"),
        (" server a \"10.0.0.1:${UNSET-82}\"".to_owned(), "10.0.0.1:82"),
        (format!("{server} \"${{OPTIONS[*]}}\""), "weight = 7"),
        (
            format!(
                ".if defined(UNSET)\n nonsense\n.elif streq(\"$PORT\",81) && !0\n{server}\n.else\n nonsense\n.endif"
            ),
            "10.0.0.1:80",
        ),
        (
            format!(".if version_before(2.0)\n.if 1\n nonsense\n.endif\n.else\n{server}\n.endif"),
            "10.0.0.1:80",
        ),
        (format!("{server}\n timeout connect 1500"), "connect_timeout = \"1500ms\""),
        (" server a 10.0.0.1".to_owned(), "10.0.0.1:80"),
        (" server a 10.0.0.1:+8000".to_owned(), "10.0.0.1:8080"),
        (" server a 2001:db8::1:81".to_owned(), "[2001:db8::1]:81"),
        (format!("{server}\n default-server weight 5\n server b 10.0.0.2:80"), "\"10.0.0.1:80\" }"),
        (format!(" default-server backup weight 5\n{server} no-backup"), "weight = 5 }"),
        (format!("{server} check\n option httpchk\n option ssl-hello-chk"), "type = \"tls\""),
        (format!("{server} check\n option httpchk"), "method = \"OPTIONS\""),
        (format!("{server}\n option forwardfor\n compression algo gzip"), "idle_timeout = \"9s\""),
        (
            format!("{server}\ndefaults\nlisten other\n bind 127.0.0.1:81\n{server}"),
            "idle_timeout = \"never\"",
        ),
        (
            format!(
                "{server}\ndefaults a\n retries 7\ndefaults b from a\ndefaults\nlisten c from b\n bind :81\n{server}"
            ),
            "connect_retry = \"7s\"",
        ),
        (
            format!("{server}\nfrontend x\n bind :81\n default_backend x\nbackend x\n server b 10.0.0.2:80"),
            "10.0.0.2:80",
        ),
        (
            format!("{server}\nglobal\n setenv HOST 10.0.0.9\nlisten b\n bind :81\n server b \"$HOST:80\""),
            "10.0.0.9:80",
        ),
    ] {
        assert!(haproxy_accepts(&web(&lines)), "{lines}");
        assert_read(&web(&lines), expected);
    }
    let crlf = format!("{TIMEOUTS}{WEB}{server}\n").replace('\n', "\r\n").into_bytes();
    for bytes in [crlf, [&web(server)[..], b"# caf\xe9\n"].concat()] {
        assert!(haproxy_accepts(&bytes));
        assert_read(&bytes, "10.0.0.1:80");
    }
}

#[test]
fn a_cookie_has_no_effect_while_no_server_has_a_value() {
    for (value, has_cookie) in [("", false), (" cookie a", true)] {
        let bytes = web(&format!(" mode http\n cookie lb insert\n server a 10.0.0.1:80{value}"));
        assert!(haproxy_accepts(&bytes));
        assert_eq!(cluster(&import_bytes(&bytes, &[]).unwrap()).contains("cookie"), has_cookie);
    }
}

#[test]
fn syntax_that_haproxy_refuses_is_an_error_with_its_line() {
    for (lines, line, cause) in [
        (" server a \"10.0.0.1:80", 7, "quote"),
        (" server a \"${PORT\"", 7, "variable"),
        (" description \\xZZ", 7, "hexadecimal"),
        ("\u{a0}server a 10.0.0.1:80", 7, "no-break space"),
        (".else", 7, "no `.if`"),
        (".if 1\n.else\n.else\n.endif", 9, "no `.if`"),
        (".if 1", 0, "not closed"),
        (".if 1 &&\n.endif", 7, "malformed"),
        (".alert \"stop\"", 7, "`.alert`"),
        ("listen other from missing", 7, "no earlier `defaults`"),
    ] {
        assert!(!haproxy_accepts(&web(lines)), "{lines}");
        let error = import_bytes(&web(lines), &ENVIRONMENT).unwrap_err();
        assert!(error.what.contains(cause) && error.at.as_ref().unwrap().line == line, "{lines}: {error}");
    }
}

#[test]
fn keywords_that_haproxy_does_not_know_are_lost() {
    for lines in
        [" Balance source", " include other.cfg", " balance \\\n source-hash", " server b 10.0.0.2:80 fail 3"]
    {
        let bytes = web(&format!(" server a 10.0.0.1:80\n{lines}"));
        assert!(!haproxy_accepts(&bytes), "{lines}");
        assert!(losses(&import_bytes(&bytes, &[]).unwrap()).contains("does not know"), "{lines}");
    }
}

#[test]
fn files_that_only_old_versions_or_editors_produce_are_read() {
    let server = " server a 10.0.0.1:80";
    for (bytes, expected) in [
        (web(&format!("{server}\n contimeout 4000")), "connect_timeout = \"4s\""),
        (web(&format!("{server}\n mode http\n reqadd X-Env:\\ prod")), "X-Env = { add = \"prod\" }"),
        (web(&format!("{server}\n mode http\n block if METH_TRACE")), "respond = 403"),
        (web(&format!("{server}\nglobal\n nbproc 2")), "10.0.0.1:80"),
        (format!("listen web 127.0.0.1:83\n{server}\n").into_bytes(), "127.0.0.1:83"),
        (format!("{WEB}{server}").into_bytes(), "10.0.0.1:80"),
        (format!("\u{feff}{WEB}{server}\n").into_bytes(), "10.0.0.1:80"),
    ] {
        assert!(!haproxy_accepts(&bytes), "{expected}");
        assert_read(&bytes, expected);
    }
    let headers = web(&format!("{server} check\n option httpchk GET / HTTP/1.1\\r\\nHost:\\ a.example"));
    assert_read(&headers, "host = \"a.example\"");
}

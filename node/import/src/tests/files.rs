//! Files as people save them, templates, and includes.

use std::fs;

use super::import_texts;
use crate::{File, Sources, import};

const TEXT: &str = "# für\nvrrp_instance a {\n  interface eth0\n}\n";

#[test]
fn encodings_and_line_endings_do_not_change_a_file() {
    let utf16: Vec<u8> = format!("\u{feff}{TEXT}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let saved = [format!("\u{feff}{TEXT}").into_bytes(), TEXT.replace('\n', "\r\n").into_bytes(), utf16];
    for bytes in saved {
        assert_eq!(File::decode("f", &bytes).unwrap().text, TEXT);
    }
    assert_eq!(File::decode("f", b"\x7fELF\0").unwrap_err().what, "not a text file");
}

#[test]
fn another_encoding_is_read_only_in_comments() {
    assert!(File::decode("f", b"# f\xfcr\n ! f\xfcr\nbind :80 # it's f\xfcr\n").is_ok());
    for line in [&b"path /f\xfcr"[..], b"realm \"#1 # f\xfcr\"", b"realm \"f\xfcr"] {
        let error = File::decode("f", &[b"\n", line].concat()).unwrap_err().to_string();
        assert_eq!(error, "f:2: this line is not UTF-8 text; save the file as UTF-8");
    }
}

#[test]
fn a_template_is_refused_with_its_line_and_the_rendered_file() {
    for line in ["priority {{ priority }}", "{% if x %}", "priority <%= @p %>", "script \"x {{ y }}\""] {
        let error = import_texts(&[("k.j2", &format!("{TEXT}{line}"))]).unwrap_err().to_string();
        assert!(
            error.starts_with("k.j2:5: ") && error.ends_with("/etc/keepalived/keepalived.conf"),
            "{error}"
        );
    }
    for line in ["# {{ ansible_managed }}", "log-format {%[src]} <%ci>", r#"x '{"a":{"b":1}}' "{{""#] {
        assert_eq!(File::decode("f", line.as_bytes()).unwrap().refuse_template(""), Ok(()), "{line}");
    }
}

#[test]
fn a_file_that_includes_itself_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keepalived.conf");
    fs::write(&path, "include *.conf\n").unwrap();
    let mut sources = Sources::new(directory.path());
    sources.add_path(&path, None).unwrap();
    assert!(import(&sources).unwrap_err().to_string().starts_with("/keepalived.conf:1: expands to more"));
}

#[test]
fn an_absolute_link_stays_below_the_root() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("available"), TEXT).unwrap();
    std::os::unix::fs::symlink("/available", root.path().join("enabled")).unwrap();
    let mut files = crate::Files::new(root.path());
    let found = files.matching("/en*", root.path()).unwrap();
    assert_eq!(files.read(&found[0]).unwrap().text, TEXT);
}

#[test]
fn a_directory_that_cannot_be_read_does_not_count_as_empty() {
    let root = tempfile::tempdir().unwrap();
    // Permissions would not stop root, but a loop of links does.
    std::os::unix::fs::symlink("acl", root.path().join("acl")).unwrap();
    let files = crate::Files::new(root.path());
    let error = files.matching("/acl/*.conf", root.path()).unwrap_err().to_string();
    assert!(error.contains("/acl") && error.contains("cannot be read"), "{error}");
    assert!(files.matching("/missing/*.conf", root.path()).unwrap().is_empty());
}

#[test]
fn a_list_keeps_its_path_without_the_root_and_must_leave_home() {
    let text = "listen web\n mode http\n bind :80\n http-request deny if { src -f /home/lb/blocked }\n server a 10.0.0.1:80\n";
    let mut sources = Sources::new("a-relative-root");
    sources.add(File::decode("haproxy.cfg", text.as_bytes()).unwrap(), None).unwrap();
    let outcome = import(&sources).unwrap();
    let cluster = outcome.text("cluster.toml").unwrap();
    assert!(cluster.contains(":/home/lb/blocked\""), "{cluster}");
    assert!(outcome.steps.iter().any(|step| step.contains("hides /home")), "{:?}", outcome.steps);
}

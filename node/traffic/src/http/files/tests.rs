use std::path::Path;
use std::sync::Arc;

use super::media_types::{is_utf8, lacks_charset};
use super::{Directory, Role, Usage};

fn directory(keys: &str) -> Arc<Directory> {
    let site = "[[site]]\nnames = ['a.test']\nservers = ['10.0.0.1:80']\ntls = false";
    let text = format!("{site}\n[[site.rule]]\nfiles = '/srv'\n{keys}");
    Directory::of(&cygnet_config::parse_cluster(&text, "c").unwrap().services[0].rules[0])
}

/// The files that are tried for a path.
fn tried(keys: &str, path: &str) -> Vec<String> {
    let wanted = directory(keys).wanted(path.as_bytes(), b"Accept: */*\r\n");
    wanted.candidates.iter().map(|candidate| candidate.path.display().to_string()).collect()
}

#[test]
fn names_are_tried_in_their_order_and_a_directory_has_only_indexes() {
    let keys = "try_files = ['{path}.html', '{path}', '{path}/', '{path}/index.htm']";
    assert_eq!(tried(keys, "/v1.2"), ["v1.2.html", "v1.2", "v1.2/index.html", "v1.2/index.htm"]);
    assert_eq!(tried(keys, "/a/"), ["a/index.html", "a/index.htm"]);
    assert_eq!(tried(keys, ""), ["index.html", "index.htm"]);
    assert!(tried(keys, "/.a").is_empty());
    assert_eq!(tried("", "/a"), ["a", "a/index.html"]);
}

#[test]
fn a_name_can_have_groups_and_still_names_no_hidden_file() {
    let keys = "path_regex = '^/m/x(.*)'\ntry_files = ['/a/{1}', '/b{path}']";
    assert_eq!(tried(keys, "/m/xc%20d"), ["a/c d", "b/m/xc d"]);
    assert_eq!(tried(keys, "/m/x../c"), ["b/m/x../c"]);
}

#[test]
fn a_fixed_name_is_tried_for_every_path() {
    let keys = "try_files = ['{path}', '/app.html']";
    assert_eq!(tried(keys, "/gone.js"), ["gone.js", "app.html"]);
    assert_eq!(tried(keys, "/.git/config"), ["app.html"]);
}

#[test]
fn a_type_for_all_other_files_publishes_no_script() {
    let keys = "media_types = { txt = 'a/txt', '' = 'a/none', '*' = 'a/other' }";
    let types = ["a.txt", "a", "a.html"].map(|file| directory(keys).media_type(Path::new(file)));
    assert_eq!(types, ["a/txt", "a/none", "a/other"]);
    assert_eq!(tried(keys, "/a.php"), ["a.php/index.html"]);
}

#[test]
fn a_path_names_its_own_file_or_none() {
    let keys = "try_files = '{path}'";
    for path in ["/a%3Bb.txt", "/a;b.txt"] {
        assert_eq!(tried(keys, path), ["a;b.txt"]);
    }
    assert_eq!(tried(keys, "/a%23b%3F%25"), ["a#b?%"]);
    // A rule for the suffix `.txt` would not match the last of these.
    for path in ["/a%00b", "/a%5Cb", "/a\\b", "/a;b.%74xt"] {
        assert!(tried(keys, path).is_empty(), "{path}");
    }
}

#[test]
fn any_client_gets_the_fallback_for_a_path_without_an_extension() {
    for (path, expected) in [
        ("/users/7", true),
        ("/v1.2/users", true),
        ("/v1.2/", true),
        ("/gone.js", false),
        ("/gone%2Ejs", false),
        ("/.git/config", false),
        ("/.well-known/webfinger", false),
    ] {
        assert_eq!(
            tried("fallback = '/app.html'", path).contains(&"app.html".to_owned()),
            expected,
            "{path}"
        );
    }
}

#[test]
fn scripts_and_their_copies_are_left_to_the_servers() {
    let keys = "fallback = 'servers'";
    for extension in
        "php PHP %70hp php. php%20 php~ php.bak php_old php.bak-2 php.save.1 php.gz phtml inc cgi jsp \
         php.bak2 php.original php.bkp php.copy php.temp php.new php.local php.disabled php.ucf-dist php.dpkg-old \
         php.pre-upgrade php.before-upgrade php.rpmsave php.org"
            .split(' ')
    {
        assert!(tried(keys, &format!("/a/config.{extension}")).is_empty(), "{extension}");
    }
    for name in ["php", "php.gz", "mode.php.js", "index.pl.html", "a.php/b.css", "a.tar.gz"] {
        assert_eq!(tried(keys, &format!("/{name}")), [name]);
    }
    assert_eq!(tried("fallback = 'servers'\nmedia_types.py = 'text/plain'", "/a.py"), ["a.py"]);
}

#[test]
fn only_what_a_rule_could_run_is_hidden_with_its_copies() {
    let documents = "lesson.pl.vtt lesson.pl.sbv cv.pl.odt Acme%20Co.,%20Inc.xlsx acme.inc.dwg intro.php.docx v1.2%20php.key";
    for (keys, hidden, sent) in [
        ("scripts = '/index.php'", "a.php a.php.off a.inc a.inc.bak a.inc~ a.phar", "tool.py notes.pl"),
        ("scripts = '/app.lua'", "a.lua a.LUA a.lua.off a.lua~ a.php a.pm a.py.orig.2", "a.lua.txt"),
        ("fallback = 'servers'", "a.py a.py.bak2 a.pl.gz a.cgi.dpkg-old a.rb_old", "a.py.txt"),
        ("", "a.php a.php.off", "a.inc a.py"),
    ] {
        let is_sent = |name: &str| {
            let wanted = directory(keys).wanted(format!("/d/{name}").as_bytes(), b"");
            wanted.candidates.iter().any(|it| it.usage == Usage::Send && it.role == Role::File)
        };
        for name in hidden.split(' ') {
            assert!(!is_sent(name), "{keys}: {name}");
        }
        for name in sent.split(' ').chain(documents.split(' ')) {
            assert!(is_sent(name), "{keys}: {name}");
        }
    }
}

#[test]
fn no_other_key_leads_to_the_source_of_php() {
    let keys = "try_files = ['{path}', '{path}.php', '{path}/index.php']\nfallback = '/index.php'";
    assert_eq!(tried(keys, "/config"), ["config"]);
    assert!(tried(keys, "/config.php").is_empty());
    assert_eq!(tried(keys, "/get-pip.py"), ["get-pip.py"]);
}

#[test]
fn a_configured_media_type_comes_before_the_known_one() {
    let directory = directory("media_types = { '.TS' = 'text/plain' }");
    for (file, expected) in [
        ("a.Ts", "text/plain"),
        ("a.rpm", "application/x-rpm"),
        ("a.cjs", "text/javascript"),
        ("a.PNG", "image/png"),
        ("ts", "application/octet-stream"),
    ] {
        assert_eq!(directory.media_type(Path::new(file)), expected);
    }
}

#[test]
fn only_text_in_utf8_is_labelled_so() {
    for (media_type, text, expected) in [
        ("text/plain", "Grüße, charset=x".as_bytes(), true),
        ("text/plain", b"\xef\xbb\xbfa", true),
        ("text/plain", b"caf\xe9", false),
        ("text/plain", b"\xff\xfea\0", false),
        ("text/plain; Charset=koi8-r", b"a", false),
        ("text/html", b"<meta charset=\"UTF-8\">", true),
        ("text/html", b"<meta CHARSET=iso-2022-jp>", false),
        ("text/css", b"@charset \"iso-8859-1\";", false),
        ("text/xml", b"<a/>", false),
        ("image/png", b"a", false),
    ] {
        let is_labelled = lacks_charset(media_type) && is_utf8(media_type, text, text.len() as u64);
        assert_eq!(is_labelled, expected, "{media_type} {}", text.escape_ascii());
    }
    assert!(is_utf8("text/plain", b"caf\xc3", 5));
}

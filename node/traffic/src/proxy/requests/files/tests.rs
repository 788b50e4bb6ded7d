use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;

use cygnet_config::model::Rule;
use proptest::prelude::*;

use super::lookup::{self, Cached, Content, Entry, FileFailure, find_cached};
use crate::http::files::{Directory, Wanted};
use crate::proxy::disk::StateDir;

/// What a client would get: the content of a small file, or the path of a script.
fn text_of(entry: Option<&Entry>) -> Option<String> {
    Some(match entry? {
        Entry::File(lookup::Found { content: Content::Small(bytes), .. }) => {
            String::from_utf8(bytes.to_vec()).unwrap()
        }
        Entry::Script(found) => found.1.root.join(&found.1.path).display().to_string(),
        _ => panic!("neither a small file nor a script"),
    })
}

/// The result of a worker, or `Err` after a miss.
fn cached(root: &Path, wanted: &Wanted, state_dir: &StateDir) -> Result<Option<String>, ()> {
    match find_cached(root, wanted, state_dir, 0) {
        Cached::Hit(entry) => Ok(text_of(entry.as_ref())),
        Cached::Miss => Err(()),
    }
}

/// Looks up as a disk thread does, and verifies that a worker then finds the same or misses.
fn find(root: &Path, wanted: &Wanted, state_dir: &StateDir) -> Result<Option<Entry>, FileFailure> {
    let found = lookup::find(root, &mut None, wanted, state_dir);
    if let Ok(text) = cached(root, wanted, state_dir) {
        assert_eq!(Some(text), found.as_ref().ok().map(|entry| text_of(entry.as_ref())));
    }
    found
}

/// A root whose public files read `public`, with links of all kinds to files that read `secret`.
fn tree() -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    let at = |path: &str| top.path().join(path);
    for directory in ["root/d", "root/e", "root/.git", "root2"] {
        fs::create_dir_all(at(directory)).unwrap();
    }
    for file in ["f", "index.html", "root2/f", "root/.f", "root/.git/f"] {
        fs::write(at(file), "secret").unwrap();
    }
    for file in ["root/f", "root/d/f", "root/d/index.html"] {
        fs::write(at(file), "public").unwrap();
    }
    let links = [
        ("up", ".."),
        ("out", "../f"),
        ("twin", "../root2"),
        ("f.gz", "../f"),
        ("e/index.html", "../../f"),
        ("loop", "loop"),
        ("in", "d"),
    ];
    for (link, target) in links {
        symlink(target, at("root").join(link)).unwrap();
    }
    symlink(at("f"), at("root/abs")).unwrap();
    symlink(at("root/f"), at("root/own")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, at("root/pipe"), rustix::fs::Mode::RUSR).unwrap();
    top
}

fn content(top: &tempfile::TempDir, path: &str) -> Option<String> {
    let rule = Rule { precompressed: vec!["gzip".to_owned()], ..Rule::default() };
    let wanted = Directory::of(&rule).wanted(path.as_bytes(), b"Accept-Encoding: gzip\r\n");
    let found = match find(&top.path().join("root"), &wanted, &StateDir::default()) {
        Err(FileFailure::File(error)) if error.to_string().starts_with("a link leaves the directory") => None,
        found => found.unwrap_or_else(|_| panic!("{path} fails")),
    };
    text_of(found.as_ref())
}

#[test]
fn links_are_followed_only_within_the_root() {
    let top = tree();
    for path in ["/f", "//%66", "/d/", "/in/f", "/in", "/own"] {
        assert_eq!(content(&top, path).as_deref(), Some("public"), "{path}");
    }
    for path in [
        "/",
        "/f/",
        "/out",
        "/abs",
        "/up/",
        "/twin/f",
        "/e/",
        "/loop",
        "/pipe",
        "/.f",
        "/%2egit/f",
        &"/x".repeat(5000),
        &"x".repeat(300),
    ] {
        assert_eq!(content(&top, path), None, "{path}");
    }
}

#[test]
fn no_spelling_of_a_path_leaves_the_root() {
    let top = tree();
    let separator = r"(/|/|/|/|//|\\|%2[fF]|%5c|%252f|;x/|%3b/|%00|#|)";
    let name = r"(f|f|f|d|e|in|up|out|abs|twin|root2?|index\.html|(\.|%2[eE]|%252e|%c0%ae){1,2}(f|git)?)";
    let paths = proptest::string::string_regex(&format!("({separator}{name}){{1,5}}/?")).unwrap();
    proptest!(ProptestConfig::with_cases(20_000), |(path in paths)| {
        prop_assert_ne!(content(&top, &path), Some("secret".to_owned()));
    });
}

#[test]
fn no_root_reveals_the_state_directory() {
    let top = tree();
    let state_dir = StateDir::at(&top.path().join("root2")).unwrap();
    let directory = Directory::of(&Rule { link_targets: vec![top.path().join("root2")], ..Rule::default() });
    for (root, path) in
        [("root", "/twin/f"), ("root/twin", "/f"), ("root/up", "/root2/f"), ("", "/root2/f"), ("root2", "/f")]
    {
        let find =
            |state_dir| find(&top.path().join(root), &directory.wanted(path.as_bytes(), b""), state_dir);
        assert!(matches!([find(&StateDir::default()), find(&state_dir)], [Ok(Some(_)), Ok(None)]), "{root}");
    }
}

#[test]
fn a_link_may_lead_into_a_permitted_directory_but_not_through_it() {
    let top = tree();
    symlink("../f", top.path().join("root2/out")).unwrap();
    symlink("root2", top.path().join("current")).unwrap();
    let link_targets = vec![top.path().join("missing"), top.path().join("current")];
    let directory = Directory::of(&Rule { link_targets, ..Rule::default() });
    for (path, expected) in [("/twin/f", true), ("/twin/out", false), ("/out", false), ("/up/f", false)] {
        let found =
            find(&top.path().join("root"), &directory.wanted(path.as_bytes(), b""), &StateDir::default());
        assert_eq!(matches!(found, Ok(Some(_))), expected, "{path}");
    }
}

#[test]
fn a_precompressed_sibling_is_found_beside_the_name_in_the_request() {
    let top = tree();
    let at = |path: &str| top.path().join("root").join(path);
    fs::write(at("d/f.gz"), "compressed").unwrap();
    fs::write(at("own.gz"), "beside the link").unwrap();
    symlink("f.gz", at("d/index.html.gz")).unwrap();
    symlink("../f", at("e/g")).unwrap();
    fs::write(at("e/g.gz"), "beside the link").unwrap();
    for (path, expected) in [
        ("/d/f", "compressed"),
        ("/in/f", "compressed"),
        ("/d/", "compressed"),
        ("/own", "beside the link"),
        ("/e/g", "beside the link"),
        ("/f", "public"),
    ] {
        assert_eq!(content(&top, path).as_deref(), Some(expected), "{path}");
    }
}

/// Two releases and the link `current` to the first. They lie on tmpfs, because a container's `/tmp` is not local.
fn releases() -> (tempfile::TempDir, Arc<Directory>) {
    let top = tempfile::tempdir_in("/dev/shm").unwrap();
    for release in ["one", "two"] {
        fs::create_dir_all(top.path().join(release).join("d")).unwrap();
        publish(&top.path().join(release).join("d/f"), release);
        publish(&top.path().join(release).join("index.php"), "");
    }
    symlink("one", top.path().join("current")).unwrap();
    let text = "[[site]]\nnames = 'a.test'\ntls = false\nservers = ['127.0.0.1:9000']
        rule = [{ files = '/srv', scripts = '/index.php', fallback = '/index.php' }]";
    let directory = Directory::of(&cygnet_config::parse_cluster(text, "c").unwrap().services[0].rules[0]);
    (top, directory)
}

/// Like [`cached`]. A new link is a miss until something has followed it, which writes its access time.
fn through_link(link: &Path, wanted: &Wanted) -> Result<Option<String>, ()> {
    let attempt = |_| {
        let _ = fs::metadata(link);
        cached(link, wanted, &StateDir::default()).ok()
    };
    (0..10).find_map(attempt).ok_or(())
}

fn publish(file: &Path, text: &str) {
    fs::write(file, text).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
}

#[test]
fn a_worker_serves_a_known_root_alone_and_sees_each_change_at_once() {
    let (top, directory) = releases();
    let at = |path: &str| top.path().join(path);
    let no_state = StateDir::default();
    let get = |path: &str| through_link(&at("current"), &directory.wanted(path.as_bytes(), b""));
    let script = |release: &str| Ok(Some(at(release).join("index.php").display().to_string()));
    assert_eq!(get("/d/f"), Err(()), "its file system is unknown");
    assert!(find(&at("current"), &directory.wanted(b"/d/f", b""), &no_state).is_ok());
    assert_eq!([get("/d/f"), get("/route")], [Ok(Some("one".to_owned())), script("one")]);

    publish(&at("one/d/f"), "new");
    assert_eq!(get("/d/f"), Ok(Some("new".to_owned())));
    symlink("two", at("next")).unwrap();
    fs::rename(at("next"), at("current")).unwrap();
    assert_eq!([get("/d/f"), get("/route")], [Ok(Some("two".to_owned())), script("two")]);
    fs::remove_file(at("two/d/f")).unwrap();
    assert_eq!(get("/d/f"), script("two"));
}

#[test]
fn a_worker_leaves_links_private_files_and_other_mounts_to_a_disk_thread() {
    let (top, directory) = releases();
    let at = |path: &str| top.path().join(path);
    let no_state = StateDir::default();
    let get = |path: &str| through_link(&at("current"), &directory.wanted(path.as_bytes(), b""));
    assert!(find(&at("current"), &directory.wanted(b"/d/f", b""), &no_state).is_ok());
    symlink("d/f", at("one/link")).unwrap();
    fs::set_permissions(at("one/d/f"), fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!([get("/link"), get("/d/f")], [Err(()), Err(())]);
    fs::remove_file(at("current")).unwrap();
    assert_eq!(get("/route"), Err(()), "a missing root is an error, and no missing file");
    symlink("/proc", at("current")).unwrap();
    assert_eq!(get("/version"), Err(()));
}

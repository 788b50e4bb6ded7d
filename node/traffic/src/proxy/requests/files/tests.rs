use std::fs;
use std::os::unix::fs::symlink;

use cygnet_config::model::Rule;
use proptest::prelude::*;

use super::lookup::{Content, Entry, FileFailure, find};
use crate::http::files::Directory;
use crate::proxy::disk::DirectoryId;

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
    let found = match find(&top.path().join("root"), &mut None, &wanted, None) {
        Err(FileFailure::File(error)) if error.to_string().starts_with("a link leaves the directory") => None,
        found => found.unwrap_or_else(|_| panic!("{path} fails")),
    };
    let Entry::File(found) = found? else { panic!("{path} is a script") };
    let Content::Small(bytes) = found.content else { panic!("{path} is large") };
    Some(String::from_utf8(bytes.to_vec()).unwrap())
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
    let state_dir = DirectoryId::at(&top.path().join("root2")).ok();
    let directory = Directory::of(&Rule { link_targets: vec![top.path().join("root2")], ..Rule::default() });
    for (root, path) in [("root", "/twin/f"), ("root/twin", "/f"), ("root/up", "/root2/f")] {
        let find = |state_dir| {
            find(&top.path().join(root), &mut None, &directory.wanted(path.as_bytes(), b""), state_dir)
        };
        assert!(matches!([find(None), find(state_dir)], [Ok(Some(_)), Ok(None)]), "{root}");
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
        let found = find(&top.path().join("root"), &mut None, &directory.wanted(path.as_bytes(), b""), None);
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

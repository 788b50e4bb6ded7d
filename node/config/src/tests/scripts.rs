//! Rules that run scripts over FastCGI.

use super::*;
use crate::model::ScriptPattern;

const PHP: &str = "files = '/srv', scripts = '**.php'";

fn site(lines: &str) -> String {
    format!("[[site]]\nnames = ['a.test']\ntls = false\nservers = ['unix:/run/php.sock']\n{lines}\n")
}

#[test]
fn a_pattern_matches_within_a_name_or_across_names() {
    for (pattern, matching, others) in [
        ("/index.php", &["/index.php"][..], &["/index.php/", "/a/index.php", "/INDEX.php"][..]),
        ("/*.php", &["/a.php", "/a.b.php"], &["/a/b.php", "/a.PHP", "/a.php5"]),
        ("/admin/**.php", &["/admin/a.php", "/admin/a/b.php"], &["/admin.php", "/a/admin/b.php"]),
        ("/a/*/run.php", &["/a/b/run.php"], &["/a/run.php", "/a/b/c/run.php"]),
    ] {
        let parsed = ScriptPattern::new(pattern).unwrap();
        assert!(matching.iter().all(|path| parsed.find(path.as_bytes()).is_some()), "{pattern}");
        assert!(others.iter().all(|path| parsed.find(path.as_bytes()).is_none()), "{pattern}");
    }
}

#[test]
fn the_settings_are_printed_as_they_were_read_and_the_parameters_are_secrets() {
    let text = site(
        r#"check = { type = 'fastcgi', path = '/alive', contains = 'pong', expect = 200 }
        [[site.rule]]
        scripts = ['/index.php', '/*.php', '/a/**.php']
        fallback = '/index.php{path}'
        fastcgi = { root = '/app', params = { A = '', B = false, C = "top-secret\n{host}" } }"#,
    );
    let config = parse_cluster(&text, "c").unwrap();
    assert_eq!(parse_cluster(&to_toml(&config), "c").unwrap(), config);
    assert_eq!(printed(&reported(&config)), "");
    let masked = without_secrets(&text);
    assert!(masked.contains("/app") && !masked.contains("top-secret"), "{masked}");
}

#[test]
fn the_query_of_a_fallback_is_printed_as_it_was_read() {
    for fallback in ["/a.php?q={path}", "/a.php?q={1}&b?", "/a.php?", "/a.php{path}?b=1"] {
        let text = site(&format!("rule = [{{ {PHP}, path_regex = '/(.*)', fallback = '{fallback}' }}]"));
        let config = parse_cluster(&text, "c").unwrap();
        assert!(config.services[0].rules[0].fallback_script().unwrap().query.is_some(), "{fallback}");
        assert!(to_toml(&config).contains(&format!("\"{fallback}\"")), "{fallback}");
    }
}

#[test]
fn unsafe_and_contradictory_settings_are_refused() {
    let rule = |keys: &str| format!("rule = [{{ {keys} }}]");
    let with_params = |params: &str| rule(&format!("{PHP}, fastcgi.params = {{ {params} }}"));
    for (lines, expected) in [
        (rule("files = '/srv', scripts = '/**'"), "any uploaded file would run"),
        (rule("files = '/srv', scripts = '/*/*.php'"), "more than one wildcard"),
        (rule("files = '/srv', scripts = '*.php'"), "is not the path of a script"),
        (rule("files = '/srv', scripts = '/../a.php'"), "is not the path of a script"),
        (rule("scripts = '/a.php'"), "add `files`"),
        (rule("files = '/srv', fastcgi.root = '/app'"), "no effect without `scripts`"),
        (rule("scripts = '/a.php', fastcgi.root = '/app', fallback = '/b.html'"), "is not in `scripts`"),
        (rule(&format!("{PHP}, fallback = 'servers'")), "name a script"),
        (rule("files = '/srv', fallback = '/index.html?a'"), "only a script takes a query"),
        (rule(&format!("{PHP}, fallback = '/a.php?q=$uri&$args'")), "?q={path}"),
        (rule(&format!("{PHP}, fallback = '/a.php?q={{host}}'")), "no variables but"),
        (rule(&format!("{PHP}, fallback = '/a.php?q={{1}}'")), "no `path_regex` has such a group"),
        (rule(&format!("{PHP}, respond = 200")), "no effect in a rule with `scripts`"),
        (with_params("SCRIPT_FILENAME = '/a.php'"), "`fastcgi.root`"),
        (with_params("PHP_VALUE = 'a={header.A}'"), "let clients change"),
        (with_params("'A B' = '1'"), "not the name of a parameter"),
        (rule(PHP) + "\nhttp.pages.404 = '/srv/index.PHP'", "would get the source"),
        (
            format!("rule = [{{ path = '/a', respond = 404, file = '/srv/a.php' }}, {{ {PHP} }}]"),
            "would get the source",
        ),
        (format!("rule = [{{ path = '/a', request_rate = '1/1s' }}, {{ {PHP} }}]"), "would send HTTP"),
        ("check = { type = 'fastcgi', method = 'HEAD' }".to_owned(), "does not support this key"),
    ] {
        let problems = printed(&parse_cluster(&site(&lines), "c").unwrap_err());
        assert!(problems.contains(expected), "{lines}: {problems}");
    }
}

#[test]
fn misleading_settings_get_a_warning() {
    for (lines, expected) in [
        (format!("rule = [{{ {PHP} }}]\ncheck.type = 'http'"), "type = \"fastcgi\""),
        ("rule = [{ files = '/srv', scripts = '/a.php', fallback = '/b.php' }]".to_owned(), "to `scripts`"),
    ] {
        let warnings = printed(&reported(&parse_cluster(&site(&lines), "c").unwrap()));
        assert!(warnings.contains(expected), "{lines}: {warnings}");
    }
}

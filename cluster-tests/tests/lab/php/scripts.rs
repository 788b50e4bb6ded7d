//! Which script a request runs, and which it cannot.

use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Result, ensure};
use cygnet_lab::peers::cygnet::{LIMIT, program};
use cygnet_lab::solo::Solo;
use cygnet_lab::{enter, wait};

use super::pool::Pool;
use super::{REPORT, ROOT, SITE, client, get, site, start, write};

/// The file that a request runs and its `PATH_INFO`, or else the status.
fn outcome(line: &str) -> Result<String> {
    let response = client::send(SITE, line, &[], b"")?;
    ensure!(!response.body.contains("<?php"), "{line} gets a source");
    let Ok(report) = response.report() else { return Ok(response.status.to_string()) };
    let file = report["file"].as_str().unwrap_or_default().trim_start_matches(ROOT);
    Ok(format!("{file} {}", report["params"]["PATH_INFO"].as_str().unwrap_or_default()).trim_end().to_owned())
}

fn expect(cases: &[(&str, &str)]) -> Result<()> {
    for (request, expected) in cases {
        let line = if request.starts_with('/') { format!("GET {request}") } else { (*request).to_owned() };
        let found = outcome(&line)?;
        ensure!(found == *expected, "{line}: {found} instead of {expected}");
    }
    Ok(())
}

const UPLOADS: [&str; 6] = [
    "uploads/a.php",
    "uploads/b.PHP",
    "uploads/c.phar",
    "uploads/d.php.bak",
    "uploads/e.phtml",
    "uploads/f.inc",
];

#[test]
fn an_upload_never_runs_and_no_source_is_sent() -> Result<()> {
    enter::lab(|| {
        write("uploads/x.jpg", "an image")?;
        write("folder.php/x.txt", "a text")?;
        let scripts = [&UPLOADS[..], &["index.php", "admin/index.php", ".hidden/a.php"]].concat();
        let rule = |scripts: &str| format!("rule = [{{ files = '{ROOT}', scripts = {scripts} }}]");
        let (_pool, node) = start(&scripts, &rule("['/*.php', '/admin/**.php']"))?;
        for (link, target) in
            [("link.php", "uploads/x.jpg"), ("source.txt", "index.php"), ("same.php", "index.php")]
        {
            symlink(target, format!("{ROOT}/{link}"))?;
        }
        let everywhere = [
            ("/", "/index.php"),
            ("/same.php", "/index.php"),
            ("/admin", "301"),
            ("POST /admin", "308"),
            ("POST /admin/", "/admin/index.php"),
            ("/uploads/x.jpg", "200"),
            ("/uploads/b.PHP", "404"),
            ("/uploads/c.phar", "404"),
            ("/uploads/d.php.bak", "404"),
            ("/uploads/e.phtml", "404"),
            ("/uploads/f.inc", "404"),
            ("/INDEX.PHP", "404"),
            ("/index.php%00.jpg", "404"),
            ("/index.php;.jpg", "404"),
            ("/index.php%20", "404"),
            ("/index.php.", "404"),
            ("/folder.php", "404"),
            ("/folder.php/x.txt", "200"),
            ("/link.php", "404"),
            ("/source.txt", "404"),
            ("/.hidden/a.php", "404"),
            ("/admin/../uploads/a.php", "400"),
            ("/admin/%2e%2e%2fuploads/a.php", "400"),
        ];
        let uploads = [
            "/uploads/a.php",
            "/uploads/a.php/x.jpg",
            "//uploads/%61.php/",
            "/uploads/c.phar/x.php",
            "/uploads/x.jpg/x.php",
        ];
        expect(&everywhere)?;
        expect(&uploads.map(|path| (path, "404")))?;

        // With all scripts listed, a policy sees the one that would run.
        let policy = "policy = [{ path_is = '/uploads/a.php', deny = true }]";
        node.apply(&site(&format!("{}\n{policy}", rule("'**.php'"))))?;
        wait::until(LIMIT, "the policy", || Ok((get(uploads[0])?.status == 403).then_some(())))?;
        expect(&everywhere)?;
        expect(&uploads.into_iter().zip(["403", "403", "403", "404", "404"]).collect::<Vec<_>>())
    })
}

#[test]
fn without_local_files_no_other_file_runs_in_place_of_a_script() -> Result<()> {
    enter::lab(|| {
        let keys = format!(
            "rule = [{{ path = '/app', scripts = '**.php', fastcgi.root = '{ROOT}' }}]\n\
             policy = [{{ path = '/app/private', path_ends = '.php', deny = true }}]"
        );
        let _running = start(&["app/index.php", "app/c.phar", "app/x.jpg", "app/private/a.php"], &keys)?;
        expect(&[
            ("/app/", "/app/index.php"),
            ("PUT /app/index.php/a/b.php", "/app/index.php /a/b.php"),
            ("/app/missing.php", "404"),
            ("/app/x.jpg", "404"),
            ("/app/x.jpg/x.php", "404"),
            ("/app/c.phar/x.php", "404"),
            ("/app/private/a.php/x.jpg", "403"),
            // No rule matches, and the pool takes no HTTP.
            ("/other", "404"),
        ])
    })
}

#[test]
fn the_path_is_split_after_the_script_and_only_its_rest_is_decoded() -> Result<()> {
    enter::lab(|| {
        let keys = format!(
            "rule = [
                {{ path_regex = '^/item/([0-9]+)$', rewrite = '/a.php/item?id={{1}}', files = '{ROOT}', scripts = '/a.php' }},
                {{ path = '/blog', files = '{ROOT}', scripts = '**.php', fallback = '/index.php{{path}}' }},
            ]"
        );
        let _running = start(&["index.php", "a.php", "d.php/ä b.php"], &keys)?;
        for (target, name, path_info, query) in [
            ("/blog/a.php/x%20y/b.php/%3F;%2B?q=%20", "/blog/a.php", "/x y/b.php/?;+", "q=%20"),
            ("/blog/a.php/.hidden", "/blog/a.php", "/.hidden", ""),
            ("/blog/d.php/%C3%A4%20b.php/", "/blog/d.php/ä b.php", "/", ""),
            ("/blog/no/file.css?a", "/blog/index.php", "/no/file.css", "a"),
            ("/item/7?b=1", "/a.php", "/item", "id=7&b=1"),
        ] {
            let params = &get(target)?.report()?["params"];
            let file = format!("{ROOT}{}", name.trim_start_matches("/blog"));
            let found = ["REQUEST_URI", "SCRIPT_NAME", "SCRIPT_FILENAME", "PATH_INFO", "QUERY_STRING"]
                .map(|it| &params[it]);
            ensure!(found == [target, name, &file, path_info, query], "{params}");
        }
        Ok(())
    })
}

#[test]
fn a_front_script_gets_all_routes_and_their_policies_hold() -> Result<()> {
    enter::lab(|| {
        write("app.css", "a style")?;
        write("../users", "anna:$apr1$cygnet$s9m4ApL4hthofIckqFq0U0\n")?;
        let keys = format!(
            "rule = [{{ files = '{ROOT}', scripts = '/index.php', fallback = '/index.php' }}]
            policy = [
                {{ path = '/admin', deny = true }},
                {{ path = '/', unless = {{ path = ['/open', '/uploads', '/app.css'] }}, basic_auth = '/run/lab/users' }},
            ]"
        );
        let _running = start(&["index.php", "uploads/other.php"], &keys)?;
        expect(&[
            ("/app.css", "200"),
            ("/open/missing.png", "/index.php"),
            ("PROPFIND /open/a", "/index.php"),
            ("/uploads/other.php", "401"),
            ("/uploads/missing.png?p=1", "401"),
            ("POST /app.css", "401"),
            ("/closed", "401"),
            ("/index.php/open", "401"),
            ("/admin/users", "403"),
        ])?;
        let as_anna = |line| client::send(SITE, line, &["Authorization: Basic YW5uYTpzZWNyZXQ="], b"");
        for line in [
            "GET /index.php/admin/users",
            "GET /index.php//%61dmin",
            "GET /index.phpadmin",
            "GET /%69ndex.phpadmin/a",
        ] {
            ensure!(as_anna(line)?.status == 403, "{line}");
        }
        let user = |line| as_anna(line)?.report().map(|report| report["params"]["REMOTE_USER"].clone());
        ensure!(user("GET /closed")? == "anna");
        ensure!(user("GET /open")?.is_null(), "a user whom nothing has verified");

        let mut explain = Command::new(program()?);
        explain.args([
            "config",
            "explain",
            "http://app.test:8080/open/a",
            "--file",
            "/run/lab/solo-cluster.toml",
        ]);
        let explained = explain.output()?;
        let text = String::from_utf8_lossy(&explained.stdout);
        ensure!(text.contains(&format!("FastCGI for {ROOT}/index.php")), "{explained:?}");
        Ok(())
    })
}

#[test]
fn a_rule_restricts_the_script_that_runs_and_spares_the_front_controller() -> Result<()> {
    enter::lab(|| {
        write("uploads/lesson.pl.vtt", "WEBVTT")?;
        write("../users", "anna:$apr1$cygnet$s9m4ApL4hthofIckqFq0U0\n")?;
        let serving = format!("files = '{ROOT}', scripts = '**.php', fallback = '/index.php'");
        let keys = format!(
            "rule = [
                {{ path_is = '/staff/index.php', basic_auth = '/run/lab/users', {serving} }},
                {{ path = '/admin', respond = 403 }},
                {{ path_ends = '.php', respond = 410 }},
                {{ {serving} }},
            ]"
        );
        let _running = start(&["index.php", "xmlrpc.php", "staff/index.php"], &keys)?;
        expect(&[
            ("/", "/index.php"),
            ("POST /orders/7", "/index.php"),
            ("/uploads/lesson.pl.vtt", "200"),
            ("/index.php", "410"),
            ("/xmlrpc.php/x", "410"),
            ("/index.phpadmin", "403"),
            ("/staff/", "401"),
            ("/staff/index.php/x", "401"),
        ])?;
        let response = client::send(SITE, "GET /staff/", &["Authorization: Basic YW5uYTpzZWNyZXQ="], b"")?;
        ensure!(response.report()?["params"]["REMOTE_USER"] == "anna");
        Ok(())
    })
}

#[test]
fn a_switched_link_reaches_php_and_the_node_need_not_read_a_script() -> Result<()> {
    enter::lab(|| {
        for release in ["v1", "v2"] {
            write(&format!("{release}/index.php"), REPORT)?;
        }
        let current = format!("{ROOT}/current");
        symlink("v1", &current)?;
        let _pool = Pool::on_socket(1)?;
        cygnet_lab::command::run("chmod", &["0", &format!("{ROOT}/v1/index.php")])?;
        let _node = Solo::start_bound_by_modes(&site(&format!(
            "rule = [{{ files = '{current}', scripts = '/index.php' }}]"
        )))?;
        expect(&[("/", "/v1/index.php")])?;
        cygnet_lab::command::run("ln", &["-sfn", "v2", &current])?;
        expect(&[("/", "/v2/index.php")])
    })
}

#[test]
fn a_fallback_gets_its_query_and_restrictions_see_it() -> Result<()> {
    enter::lab(|| {
        let scripts = format!("files = '{ROOT}', scripts = '/*.php'");
        let keys = format!(
            "policy = [{{ query.q = '/secret', deny = true }}, {{ uri_regex = 'id=closed', deny = true }}]
            rule = [
                {{ query.q = '/gone', respond = 410 }},
                {{ path_is = '/index.php', method = 'PUT', respond = 403 }},
                {{ path = '/only', {scripts}, fallback = '/index.php?q={{path}}?' }},
                {{ path_regex = '^/wiki/(.*)', {scripts}, fallback = '/index.php{{path}}?id={{1}}' }},
                {{ path_regex = '^/old/(.*)', rewrite = '/{{1}}?old=1', {scripts}, fallback = '/index.php?q={{path}}' }},
                {{ {scripts}, fallback = '/index.php?q={{path}}' }},
            ]"
        );
        let _running = start(&["index.php"], &keys)?;
        for (target, expected) in [
            ("/a/b", "q=/a/b"),
            ("/a%20b&q=c+d?e=1", "q=/a%20b%26q%3Dc%2Bd&e=1"),
            ("/?e=1", "e=1"),
            ("/index.php/a?e=1", "e=1"),
            ("/only/a?q=/b", "q=/a"),
            ("/wiki/start?do=edit", "id=start&do=edit"),
            ("/old/a?e=1", "q=/a&old=1&e=1"),
        ] {
            let report = get(target)?.report()?;
            let params = &report["params"];
            ensure!(
                params["QUERY_STRING"] == expected && params["REQUEST_URI"] == target,
                "{target}: {params}"
            );
        }
        expect(&[
            ("/wiki/start", "/index.php /wiki/start"),
            ("/secret", "403"),
            ("/%73ecret", "403"),
            ("/only/secret", "403"),
            ("/old/secret", "403"),
            ("/wiki/closed", "403"),
            ("/gone", "410"),
            ("/only/gone", "410"),
        ])
    })
}

/// No package has Nextcloud, so this has only the layout of its directory.
#[test]
fn the_guide_for_nextcloud_runs_its_entry_points_and_hides_its_data() -> Result<()> {
    enter::lab(|| {
        let guide = include_str!("../../../../docs/web/php.md");
        let section = guide.split("## Nextcloud").nth(1).unwrap_or_default();
        let keys = section.split("php-fpm.sock\"]\n").nth(1).unwrap_or_default().split("```").next();
        let keys = keys.unwrap_or_default().replace("/var/www/nextcloud", ROOT);
        for file in ["core/js/a.mjs", "data/anna/files/a.txt", "config/config.php", "occ", "3rdparty/a.js"] {
            write(file, "content")?;
        }
        let scripts = [
            "index.php",
            "remote.php",
            "console.php",
            "ocs/v2.php",
            "ocs-provider/index.php",
            "apps/a/b.php",
        ];
        std::fs::create_dir_all(ROOT)?;
        scripts.iter().try_for_each(|script| write(script, REPORT))?;
        let _running = (Pool::on_socket(2)?, Solo::start(&site(&keys).replace("http.test = false\n", ""))?);
        expect(&[
            ("/", "/index.php"),
            ("/apps/files/", "/index.php /apps/files/"),
            ("/apps/a/b.php", "/index.php /apps/a/b.php"),
            ("/core/js/a.mjs", "200"),
            ("/.well-known/webfinger", "/index.php /.well-known/webfinger"),
            ("PROPFIND /.well-known/caldav", "301"),
            (
                "PROPFIND /remote.php/dav/files/anna/.hidden/a%20b.php",
                "/remote.php /dav/files/anna/.hidden/a b.php",
            ),
            ("PUT /remote.php/dav/files/anna/data/a;b", "/remote.php /dav/files/anna/data/a;b"),
            ("/ocs/v2.php/cloud/user", "/ocs/v2.php /cloud/user"),
            ("/ocs-provider/", "/ocs-provider/index.php"),
            ("/data/anna/files/a.txt", "404"),
            ("/config/config.php", "404"),
            ("/3rdparty/a.js", "404"),
            ("/occ", "404"),
            ("/console.php", "/index.php /console.php"),
        ])
    })
}

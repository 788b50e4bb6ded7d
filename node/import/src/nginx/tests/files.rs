//! Locations that serve files, on a copy of a machine in which the importer can look around.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cygnet_config::model::Service;

use super::losses;
use crate::{File, ImportResult, Sources};

/// Imports a server whose root is `/www`. An entry of `files` is a path, or `LINK>TARGET`.
fn import(files: &[&str], directives: &str) -> (ImportResult, Service) {
    let machine = tempfile::tempdir().unwrap();
    let table = "types { text/html html; text/css css; application/x-own png; }";
    for entry in files.iter().chain(&["/www/index.html", "/mime.types"]) {
        let (name, target) = entry.split_once('>').unwrap_or((entry, ""));
        let path = machine.path().join(&name[1..]);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if target.is_empty() { fs::write(path, table) } else { symlink(target, path) }.unwrap();
    }
    let text = format!(
        "http {{ include /mime.types; default_type application/octet-stream; server {{ root /www; {directives} }} }}"
    );
    let mut sources = Sources::new(machine.path());
    sources.add(File::decode("nginx.conf", text.as_bytes()).unwrap(), None).unwrap();
    let outcome = crate::import(&sources).unwrap();
    let mut cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster.services.remove(0))
}

#[track_caller]
fn expect(files: &[&str], directives: &str, line: &str) {
    let (outcome, _) = import(files, directives);
    let text = outcome.text("cluster.toml").unwrap();
    assert!(text.contains(line), "no {line} in\n{text}");
    assert_eq!(losses(&outcome), [""; 0]);
}

#[test]
fn links_that_leave_the_root_are_found_and_followed() {
    let files = [
        "/www/assets>/shared/assets",
        "/shared/assets/more>../../other",
        "/other/a.css",
        "/www/b.css>/single/b.css",
        "/single/b.css",
        "/www/inner>.",
        "/www/loop>loop",
    ];
    expect(&files, "", r#"link_targets = ["/www/assets/more", "/www/assets", "/single"]"#);
    assert!(import(&files, "disable_symlinks on;").1.rules[0].link_targets.is_empty());
    assert!(losses(&import(&["/www/all>/"], "").0)[0].contains("the links into / count as missing"));
}

#[test]
fn hidden_files_are_lost_only_where_nginx_sends_them() {
    let files = ["/www/.git/config", "/www/a/b.php", "/www/.well-known/c"];
    assert_eq!(losses(&import(&files, "").0).len(), 2);
    expect(&files, r"location ~ /\.git { deny all; } location ~ \.php$ { return 404; }", "files");
}

#[test]
fn own_types_are_carried_over_and_of_the_stock_ones_those_in_use() {
    let own = r#"media_types = { "*" = "application/octet-stream", html = "text/plain" }"#;
    expect(&[], "location /uploads/ { types { text/plain html; } }", own);
    expect(&["/www/a.png", "/www/a.css"], "", r#"media_types = { png = "application/x-own" }"#);
    expect(&[], "default_type text/plain;", r#"media_types = { "" = "text/plain" }"#);
    expect(&[], "charset koi8-r;", "charset=koi8-r");
}

#[test]
fn the_names_of_try_files_and_index_keep_their_order() {
    let names =
        r#"try_files = ["{path}", "{path}.html", "{path}/index.htm", "{path}/index.html", "/app.html"]"#;
    expect(
        &[],
        "index index.htm index.html; location / { try_files $uri $uri.html $uri/ /app.html; }",
        names,
    );
}

#[test]
fn an_index_that_another_location_guards_is_not_served() {
    for guard in ["= /a/secret.htm", r"~ \.htm$"] {
        let (outcome, site) =
            import(&["/www/a/secret.htm"], &format!("index secret.htm; location {guard} {{ deny all; }}"));
        assert!(matches!(&site.policies[..], [only] if only.deny), "{guard}");
        assert_eq!(losses(&outcome), [""; 0]);
        let login = format!("index secret.htm; location {guard} {{ allow 10.0.0.1; deny all; }}");
        let (outcome, site) = import(&["/www/a/secret.htm"], &login);
        assert!(site.rules.last().unwrap().try_files.iter().all(|name| name.suffix() == Some("")));
        assert!(losses(&outcome)[0].starts_with("index"), "{guard}");
    }
}

#[test]
fn a_fallback_has_the_headers_of_its_own_location() {
    let directives = "location / { add_header A 1; try_files $uri /index.html; } location = /index.html { add_header B 2; }";
    expect(&[], directives, r#"{ B = { set = "2", errors = false }, A = true }"#);
    let (_, site) = import(&[], directives);
    assert_eq!(site.policies[0].response_file.as_deref(), Some(Path::new("/www/index.html")));
}

#[test]
fn an_error_page_stays_where_it_is_deployed() {
    expect(&[], "error_page 404 /index.html;", r#"pages = { 404 = "/www/index.html" }"#);
    assert_eq!(losses(&import(&[], "error_page 404 /missing.html;").0).len(), 1);
}

#[test]
fn an_error_page_is_compared_with_the_locations_that_can_fail() {
    let login = "auth_basic a; auth_basic_user_file /users; error_page 404 /a.html;";
    for (server, loss, pages) in [
        (login.to_owned(), "", 1),
        (format!("{login} location /pub/ {{ auth_basic off; }}"), "access rules that other", 0),
        ("allow 10.0.0.0/8; deny all; error_page 403 /a.html;".to_owned(), "", 0),
        ("error_page 404 /a.html; location /c/ { add_header A b always; }".to_owned(), "`always` headers", 1),
        ("error_page 404 /a.html; location /c/ { add_header A b always; PASS }".to_owned(), "", 1),
        (
            r"error_page 502 /a.html; location ~ ^/[ab]\.html$ { internal; } location / { PASS }".to_owned(),
            "",
            2,
        ),
        ("error_page 502 /a.html; error_page 503 /b.html;".to_owned(), "the page for 503", 2),
    ] {
        let (outcome, site) =
            import(&["/www/a.html", "/www/b.html"], &server.replace("PASS", "proxy_pass http://10.0.0.1;"));
        let lost = losses(&outcome).join("\n");
        assert!(lost.contains(loss) && lost.is_empty() == loss.is_empty(), "{server}: {lost}");
        assert_eq!(site.http.unwrap().pages.len(), pages, "{server}");
    }
}

#[test]
fn the_dot_files_of_apache_and_git_are_no_loss_and_hide_none() {
    let lost = |files: &[&str]| losses(&import(files, "").0).concat();
    assert_eq!(lost(&["/www/.htaccess", "/www/a/.gitignore"]), "");
    assert!(lost(&["/www/.htaccess", "/www/a/.env"]).contains("/www/a/.env"));
    expect(&["/www/.htaccess", "/www/a/.theme/b.css"], "", r#"dot_files = [".theme"]"#);
}

#[test]
fn link_targets_name_no_release() {
    let files = [
        "/app/now>v1",
        "/app/v1/public/ui>../ui",
        "/app/v1/ui/a.css",
        "/app/v1/public/b.css>/app/v1/x/b.css",
        "/app/v1/x/b.css",
    ];
    expect(
        &files,
        "location / { root /app/now/public; }",
        r#"link_targets = ["/app/now/public/ui", "/app/now/x"]"#,
    );
}

#[test]
fn listings_downloads_and_groups_are_translated() {
    expect(&[], "autoindex on;", "listing = true");
    expect(
        &[],
        "location ~ ^/m/(.+)$ { try_files /a/$1 /b/$1 =404; }",
        r#"try_files = ["/a/{1}", "/b/{1}"]"#,
    );
    let proxy = "location / { proxy_pass http://10.0.0.1; }";
    expect(
        &["/data/a"],
        &format!("{proxy} location /p/ {{ internal; alias /data/; }}"),
        r#""/p/" = "/data""#,
    );
    let guarded = format!("{proxy} location /p/ {{ internal; deny 10.0.0.1; alias /data/; }}");
    assert!(losses(&import(&["/data/a"], &guarded).0)[0].starts_with("internal"));
    let typed = format!("{proxy} types {{ text/plain html; }} location /p/ {{ internal; alias /data/; }}");
    assert!(losses(&import(&["/data/a"], &typed).0)[0].starts_with("types"));
}

#[test]
fn the_report_says_where_a_script_gets_a_directory_that_nginx_refuses() {
    let php = r"index index.php; location ~ \.php$ { fastcgi_param SCRIPT_FILENAME $request_filename; fastcgi_pass unix:/a; }";
    for (location, is_reported) in [
        ("", false),
        ("try_files $uri $uri/ /index.php?$args;", true),
        ("if (!-e $request_filename) { rewrite ^ /index.php last; }", true),
        ("if (!-f $request_filename) { rewrite ^ /index.php last; }", false),
        ("try_files $uri /index.php?$args;", false),
        ("index index.php /index.php; try_files $uri $uri/ /index.php?$args;", false),
        ("autoindex on;", false),
    ] {
        let (outcome, _) = import(&["/www/index.php"], &format!("{php} location / {{ {location} }}"));
        let has_note = outcome.notes.iter().any(|note| note.message.contains("instead of status 403"));
        assert_eq!(has_note, is_reported, "{location}");
    }
}

#[test]
fn a_missing_path_that_would_stop_the_apply_is_reported_with_its_remedy() {
    let directives =
        "location / { proxy_pass http://10.0.0.1; } location /a/ { root /tmp/a; } location /b/ { }
        location /p/ { internal; } location /c/ { auth_basic c; auth_basic_user_file /users; }";
    let (outcome, _) = import(&[], directives);
    let missing = outcome.notes.iter().filter_map(|note| note.message.split_once(" does not exist here"));
    let mut missing: Vec<_> = missing.map(|(path, _)| path).collect();
    missing.sort_unstable();
    assert_eq!(missing, ["/tmp/a", "/users", "/www/p"]);
    assert!(outcome.steps.iter().any(|step| step.starts_with("Create /www/p on each node")));
}

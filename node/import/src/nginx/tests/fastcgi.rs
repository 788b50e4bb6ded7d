//! Locations with `fastcgi_pass`. The oracle compares their results with nginx and php-fpm.

use cygnet_config::model::{Rule, Service};

use super::{import, losses};

const PASS: &str = "fastcgi_pass unix:/run/php.sock;";
const RUN: &str =
    "fastcgi_param SCRIPT_FILENAME $document_root$fastcgi_script_name; fastcgi_pass unix:/run/php.sock;";

/// The site for a server with these directives, and its losses.
fn site(directives: &str) -> (Service, String) {
    let directives = directives.replace("RUN", RUN).replace("PASS", PASS);
    let (outcome, cluster) = import(&format!("server {{ root /www; index index.php; {directives} }}"));
    let site = cluster.services.into_iter().find(|service| !service.rules.is_empty()).unwrap();
    (site, losses(&outcome).join("\n"))
}

fn scripts(rule: &Rule) -> String {
    rule.scripts.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// The `scripts` of each rule that has any.
fn all_scripts(site: &Service) -> Vec<String> {
    site.rules.iter().filter(|rule| rule.runs_scripts()).map(scripts).collect()
}

#[test]
fn an_index_and_a_fallback_run_in_the_rule_that_has_the_files() {
    let (site, lost) =
        site(r"location / { try_files $uri $uri/ /index.php?$args; } location ~ \.php$ { RUN }");
    assert_eq!(lost, "");
    assert_eq!(all_scripts(&site), ["**.php", "**/index.php", "/index.php"]);
    assert_eq!(site.rules.last().unwrap().fallback_script().unwrap().path, "/index.php");
}

#[test]
fn only_the_indexes_run_that_nginx_passes_on() {
    let (few, lost) =
        site(r"location ~ ^/(index|api|js/index)\.php$ { RUN } location ~ \.php$ { return 403; }");
    assert_eq!(
        (all_scripts(&few).pop().unwrap(), lost),
        ("/index.php /js/index.php".to_owned(), String::new())
    );

    let (most, lost) = site(r"location ~ /uploads/.*\.php$ { deny all; } location ~ \.php$ { RUN }");
    assert!(matches!(&most.policies[..], [only] if only.deny) && lost.is_empty(), "{lost}");

    for guard in [
        r"location ~ /admin/.*\.php$ { allow 10.0.0.0/8; deny all; RUN }",
        r"if ($uri ~ /admin/.*\.php$) { return 403; }",
    ] {
        let (guarded, lost) = site(&format!(r"{guard} location ~ \.php$ {{ RUN }}"));
        assert_eq!(all_scripts(&guarded).pop().unwrap(), "/index.php");
        assert!(lost.starts_with("index index.php"), "{lost}");
    }
}

#[test]
fn a_fallback_with_a_login_of_its_own_does_not_run_without_it() {
    let (site, lost) = site(
        r"location / { try_files $uri /index.php?$args; }
          location ~ \.php$ { auth_basic a; auth_basic_user_file /users; RUN }",
    );
    assert!(site.rules.iter().all(|rule| !rule.runs_scripts() || rule.basic_auth.is_some()));
    assert!(lost.starts_with("try_files"), "{lost}");
}

#[test]
fn a_location_that_runs_other_files_never_sends_them() {
    let (mixed, lost) = site(r"location ~ \.(php|html)$ { RUN }");
    let position = |is_wanted: fn(&Rule) -> bool| mixed.rules.iter().position(is_wanted).unwrap();
    assert!(position(|rule| rule.respond == Some(404)) < position(|rule| rule.files.is_some()));
    assert!(lost.starts_with("fastcgi_pass"), "{lost}");

    let (named, _) = site(r"location ~ \.(php|html)$ { try_files /dev/null @php; } location @php { RUN }");
    assert!(named.rules.iter().take_while(|rule| !rule.runs_scripts()).any(|rule| rule.respond == Some(404)));

    let (any, lost) = site("location / { RUN }");
    assert!(matches!(&any.rules[..], [only] if only.respond == Some(501)) && !lost.is_empty());

    let (one, lost) = site("location / { fastcgi_param SCRIPT_FILENAME /app/main.php; PASS }");
    assert!(
        matches!(&one.rules[..], [only] if only.files.is_none() && scripts(only) == "/main.php"),
        "{lost}"
    );
}

#[test]
fn parameters_are_written_unless_they_are_the_default() {
    let (site, lost) = site(
        r#"location ~ \.php$ { fastcgi_param SCRIPT_FILENAME /var/www/html$fastcgi_script_name; PASS
           fastcgi_param HTTP_PROXY ""; fastcgi_param REQUEST_URI $request_uri; fastcgi_param APP_ENV prod;
           fastcgi_param HTTP_X_TIME $msec; }"#,
    );
    let rule = site.rules.iter().find(|rule| rule.runs_scripts()).unwrap();
    assert_eq!((rule.files.as_deref(), rule.fastcgi.root.as_deref()), (None, Some("/var/www/html".as_ref())));
    let params: Vec<_> =
        rule.fastcgi.params.iter().map(|(name, value)| (name.as_str(), value.is_some())).collect();
    assert_eq!(params, [("APP_ENV", true), ("HTTP_X_TIME", false)]);
    assert!(lost.starts_with("fastcgi_param") && lost.lines().count() == 1, "{lost}");
}

#[test]
fn a_look_ahead_that_no_path_reaches_is_no_loss() {
    assert_eq!(
        site(r"index a.html; location ~ ^(\.(?!well-known).*|a)$|\.inc$ { return 404; }")
            .1
            .matches("wider")
            .count(),
        0
    );
    assert_eq!(
        site(r"location ~ ^/(\.(?!well-known).*|a)$|\.inc$ { return 404; }").1.matches("wider").count(),
        1
    );
}

/// The text of the result for a server whose scripts all run, which must have no loss.
#[track_caller]
fn without_loss(http: &str, directives: &str) -> String {
    let index = if directives.starts_with("index a.html") { "" } else { "index index.php;" };
    let directives = directives.replace("RUN", RUN);
    let scripts = if directives.contains("fastcgi_pass") {
        String::new()
    } else {
        format!(r"location ~ \.php$ {{ {RUN} }}")
    };
    let (outcome, _) = import(&format!("{http} server {{ root /www; {index} {directives} {scripts} }}"));
    assert_eq!(losses(&outcome), [""; 0], "{directives}");
    outcome.text("cluster.toml").unwrap().to_owned()
}

#[test]
fn each_spelling_of_a_front_controller_becomes_a_fallback() {
    for (directives, fallback) in [
        ("location / { if (!-e $request_filename) { rewrite ^ /index.php last; } }", "/index.php"),
        ("if (!-f $request_filename) { rewrite ^(.*)$ /index.php?s=$1 last; break; }", "/index.php?s={path}"),
        ("location / { if (-f $request_filename) { break; } rewrite ^/(.*) /a.php?u=$1 last; }", "/a.php?u={1}"),
        (
            "location / { if (!-f $request_filename) { set $a 1$a; } if (!-d $request_filename) { set $a 2$a; }
             if ($a = 21) { rewrite ^/(.*)$ /index.php last; } }",
            "/index.php",
        ),
        ("error_page 404 = /index.php;", "/index.php?"),
        ("location / { try_files $uri $uri/ /index.php?q=$uri&$args; }", "/index.php?q={path}"),
        ("location / { try_files $uri @a; } location @a { rewrite ^/(.*) /a.php?t=$1&$args; }", "/a.php?t={1}"),
        (r"location ~ \.png$ { try_files $uri @a; } location @a { rewrite ^/(.*) /a.php?t=$1?; }", "/a.php?t={1}?"),
    ] {
        let text = without_loss("", directives);
        assert!(text.contains(&format!("fallback = \"{fallback}\"")), "{directives}\n{text}");
    }
    assert!(without_loss("", "location / { try_files $uri $uri.php?$args; }").contains("\"{path}.php\""));
}

#[test]
fn a_test_for_the_file_stays_before_the_access_rules_of_its_location() {
    let (_, lost) = site(
        r"location / { deny 10.0.0.1; if (!-e $request_filename) { rewrite ^/a /index.php last; } }
          location ~ \.php$ { RUN }",
    );
    assert!(lost.starts_with("if"), "{lost}");
}

#[test]
fn a_rewrite_of_missing_files_without_a_translation_leaves_the_files_and_the_other_routes() {
    let (site, lost) = site(
        r"if (!-e $request_filename) { rewrite ^(/[^/]+)?(/wp-.*) $2 last; }
          location / { try_files $uri $uri/ /index.php?$args; } location ~ \.php$ { RUN }",
    );
    assert!(lost.starts_with("if"), "{lost}");
    assert!(site.rules.iter().all(|rule| !matches!(rule.respond, Some(403 | 501))));
    assert!(site.rules.last().unwrap().fallback_script().is_some());
}

#[test]
fn steps_beside_fastcgi_pass_hold_for_the_fallback_too() {
    let front = "location / { try_files $uri /index.php$request_uri; }";
    let preflight = without_loss(
        "",
        &format!(r"{front} location ~ \.php(/|$) {{ if ($request_method = OPTIONS) {{ return 204; }} RUN }}"),
    );
    assert_eq!(preflight.matches("respond = 204").count(), 2, "{preflight}");
    without_loss(
        "",
        &format!(r"{front} location ~ \.php(/|$) {{ rewrite ^/(?!index|dav) /index.php$request_uri; RUN }}"),
    );

    let (_, lost) = site(&format!(r"{front} location ~ \.php(/|$) {{ if ($http_x) {{ return 403; }} RUN }}"));
    assert!(lost.contains("also applies to the files"), "{lost}");
}

#[test]
fn a_pool_gets_the_root_as_written_unless_nginx_resolves_it() {
    let root = |variable: &str, script: &str| {
        let (site, _) =
            site(&format!(r"location ~ \.php$ {{ fastcgi_param SCRIPT_FILENAME {variable}{script}; PASS }}"));
        site.rules.iter().find(|rule| rule.runs_scripts()).unwrap().fastcgi.root.clone()
    };
    for script in ["$fastcgi_script_name", "/index.php"] {
        assert_eq!(root("$document_root", script), Some("/www".into()));
        assert_eq!(root("$realpath_root", script), None);
    }
}

#[test]
fn a_parameter_can_depend_on_a_header() {
    let map = "map $http_x_forwarded_proto $tls { default off; https on; }";
    let text = without_loss(
        map,
        r"location ~ \.php$ { fastcgi_param HTTPS $tls; fastcgi_param A $proxy_add_x_forwarded_for; RUN }",
    );
    for part in ["\"on\"", "\"off\"", "\"{client}\"", "\"{header.x-forwarded-for}, {client}\""] {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn usual_recipes_lose_nothing() {
    without_loss("", r"rewrite ^/map\.xml$ /index.php?map=xml last;");
    without_loss(
        "",
        r"error_page 404 /index.php; location / { try_files $uri $uri/ /index.php?$args; } location ~ ^/index\.php(/|$) { RUN }",
    );
    without_loss("", r"location ~ \.php$ { try_files $uri = 404; RUN }");
    without_loss(
        "",
        r"index a.html; location ~ ^/api/(.+\.php)$ { fastcgi_param SCRIPT_FILENAME /srv/api/$1; fastcgi_pass a:1; }",
    );
    without_loss(
        "",
        r"index a.html; location ~ ^/db/(.+\.php)$ { alias /srv/a/$1; fastcgi_param SCRIPT_FILENAME $request_filename; fastcgi_pass a:1; }",
    );
    let some_scripts = r"location / { try_files $uri $uri/ /index.php$request_uri; }
        location ~ \.php(/|$) { rewrite ^/(?!index|updater/.+) /index.php$request_uri; RUN }";
    assert!(without_loss("", some_scripts).contains(r#"scripts = ["/index.php", "/updater/index.php"]"#));
    let guard = r"index index.html; location ~* /uploads/.*\.(html|php)$ { return 403; }";
    assert!(without_loss("", guard).contains("path_ends = \"/index.html\""));
}

//! Remedies for unknown keys that users of other proxies write. Some exist in another table here, with another meaning.

use super::locate::FileKind;

/// The remedy for an unknown `key` in the table with the dotted `path`, if its intent is clear.
pub(crate) fn remedy(key: &str, file: FileKind, path: &str) -> Option<String> {
    if file == FileKind::Node {
        return None;
    }
    if let Some(feature) = missing_feature(key) {
        return Some(format!("Cygnet has no {feature}; leave that to a web server behind it"));
    }
    let table = match path.split_once('.') {
        Some(("site" | "service", inner)) => inner,
        _ => path,
    };
    equivalent(table, key).map(str::to_owned)
}

fn missing_feature(key: &str) -> Option<&'static str> {
    match key {
        "autoindex" | "browse" => Some("directory listings"),
        "cache" | "proxy_cache" => Some("cache"),
        "uwsgi_pass" => Some("uwsgi"),
        _ => None,
    }
}

fn equivalent(table: &str, key: &str) -> Option<&'static str> {
    Some(match (table, key) {
        ("", "metrics") => {
            "`cygnet run FILE` serves /metrics on the port of its status page; in a cluster, the key belongs in the node file"
        }
        ("site" | "service" | "page", "port" | "ports" | "bind") => {
            "the port is part of `listen`: write listen = [\"0.0.0.0:8080\"]"
        }
        ("site" | "service", "address") => {
            "write `listen` for the address that clients connect to, or `servers` for the servers"
        }
        ("server" | "emergency" | "abuse", "port" | "host" | "url") => {
            "host and port are part of `address`: write address = \"10.1.0.11:8080\""
        }
        ("vip.check", "port") => "the port is part of `address`: write address = \"127.0.0.1:53\"",
        ("check", "port") => "write `check_port` in each table `server`",
        ("site" | "http" | "rule", "timeout" | "read_timeout" | "proxy_read_timeout") => {
            "write `response_timeout` in the table `http` for slow responses; the site or service itself has `connect_timeout` and `idle_timeout`"
        }
        ("service" | "server" | "defaults" | "defaults.service", "timeout") => {
            "a service has `connect_timeout` and `idle_timeout`, its table `http` has `response_timeout`, and its `check` has `timeout`"
        }
        ("policy", "service" | "servers" | "rewrite" | "files" | "redirect") => {
            "a policy cannot change where a request goes: write this in a rule"
        }
        ("policy", "respond") => "write deny = true for status 403, or a rule for another response",
        ("policy", "allow") => "write `allow_clients`",
        ("policy", "status") => "write `response_status`",
        ("rule", "server") => {
            "write servers = [\"10.1.0.11:8080\"]; servers with settings of their own need a [[service]]"
        }
        ("site" | "service" | "rule", "proxy_pass" | "reverse_proxy" | "upstream" | "backend" | "url") => {
            "write servers = [\"10.1.0.11:8080\"]"
        }
        ("site", "server_name" | "domain" | "domains" | "host" | "hosts") => {
            "write names = [\"www.example.org\"]"
        }
        (
            "site" | "service" | "http",
            "headers" | "proxy_set_header" | "add_header" | "header_up" | "header_down",
        ) => "write `request_headers` or `response_headers` in the table `http`",
        ("site", "user" | "users" | "password" | "auth_basic") => {
            "write http = { basic_auth = \"/etc/cygnet/staff.htpasswd\" }"
        }
        ("site", "auth") => {
            "in the table `http`, `auth` names a login service, and `basic_auth` a password file"
        }
        ("site", "default" | "default_server") => "write names = [\"*\"]",
        ("site" | "tls", "strict_sni" | "strict-sni" | "ssl_reject_handshake") => {
            "add a [[site]] with names = [\"*\"] and tls = \"refuse\""
        }
        ("site", "redirect" | "return") => "write rule = [{ redirect = \"https://www.example.org{uri}\" }]",
        ("site", "balance" | "lb_policy") => "`algorithm` selects the server",
        ("service", "balance") => {
            "`algorithm` selects the server; balance = \"request\" belongs in [service.http]"
        }
        ("service", "mode" | "protocol") => "add [service.http] for HTTP, or transport = \"udp\" for UDP",
        ("" | "site" | "service" | "http" | "rule" | "defaults.http", _) => return web_feature(key),
        _ => return None,
    })
}

fn web_feature(key: &str) -> Option<&'static str> {
    Some(match key {
        "root" | "alias" | "file_server" => "write files = \"/srv/www\" in a rule",
        "index" => "a rule with `files` serves the index.html of a directory, or the names in `try_files`",
        "try_files" => "write `try_files` and `fallback` in a rule with `files`",
        "fastcgi" | "fastcgi_pass" | "php_fastcgi" | "php" => {
            "write `files` and `scripts` in a rule, and php-fpm's socket in `servers` (docs/web/php.md)"
        }
        "fastcgi_param" => "write fastcgi = { params = { NAME = \"value\" } } in a rule with `scripts`",
        "types" | "mime_types" | "charset" => "write `media_types` in a rule with `files`",
        "disable_symlinks" | "follow_symlinks" => "write `link_targets` in a rule with `files`",
        "autoindex" | "browse" => "write listing = true in a rule with `files`",
        "internal" => "write `downloads` in the table `http` (docs/web/files.md)",
        "gzip_static" | "brotli_static" => "write precompressed = [\"br\", \"gzip\"] in a rule with `files`",
        "gzip" | "gzip_types" | "brotli" | "encode" | "compression" => {
            "write compress = true, or a list of media types, in the table `http` or a rule; it uses gzip"
        }
        "auth_request" | "forward_auth" => {
            "write auth = { service = \"NAME\", path = \"/auth\" } in the table `http` or a policy"
        }
        "proxy_request_buffering" | "request_buffers" => "write buffer = true in the table `http` or a rule",
        "proxy_buffering" | "response_buffers" => {
            "write buffer_responses = true in the table `http` or a rule"
        }
        "proxy_next_upstream" | "retry_on" | "retry-on" => {
            "write retry_statuses = [502, 503] in the table `http`"
        }
        "set_real_ip_from" => "write `trusted_proxies` in the table `http`",
        "real_ip_header" | "client_ip_headers" => "write `client_header` in the table `http`",
        _ => return None,
    })
}

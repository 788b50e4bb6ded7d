//! The verdicts on directives whose effect does not depend on where they stand.

use std::collections::{HashMap, HashSet};

use super::tree::{Block, Statement};
use crate::report::Severity::{self, Broken, Different, Lost, Minor, NotNeeded, Open};
use crate::report::{Directive, Notes};

pub(super) const BALANCING_METHODS: [&str; 5] = ["least_conn", "least_time", "random", "ip_hash", "hash"];

/// Directives that keep clients out in ways that Cygnet does not have.
pub(super) const RESTRICTIONS: [&str; 16] = [
    "auth_jwt",
    "auth_oidc",
    "auth_ldap",
    "auth_pam",
    "auth_gss",
    "auth_digest",
    "access_by_lua",
    "access_by_lua_block",
    "access_by_lua_file",
    "rewrite_by_lua_block",
    "rewrite_by_lua_file",
    "preread_by_lua_block",
    "js_access",
    "modsecurity",
    "app_protect_enable",
    "ssl_ocsp",
];

/// The directives that have a translator. [`super::unused`] reports those that it has missed. `*` stands for any text.
const TRANSLATED: &str = "access_log add_header alias allow auth_basic auth_basic_user_file break client_body_timeout client_header_timeout \
    client_max_body_size deny empty_gif grpc_bind grpc_connect_timeout grpc_hide_header grpc_next_upstream grpc_pass \
    grpc_read_timeout grpc_set_header grpc_socket_keepalive grpc_ssl_* hash health_check http2 http3 if include ip_hash \
    keepalive_timeout least_conn least_time limit_except limit_req limit_req_status limit_req_zone listen location proxy_bind proxy_buffering \
    proxy_connect_timeout proxy_half_close proxy_hide_header proxy_next_upstream proxy_pass proxy_protocol \
    proxy_read_timeout proxy_set_header proxy_socket_keepalive proxy_ssl proxy_ssl_certificate proxy_ssl_certificate_key \
    proxy_ssl_name proxy_ssl_server_name proxy_ssl_trusted_certificate proxy_ssl_verify proxy_timeout random return \
    rewrite root satisfy server server_name server_tokens ssl ssl_certificate ssl_certificate_key ssl_ciphers \
    ssl_client_certificate ssl_crl ssl_ecdh_curve proxy_ssl_crl ssl_prefer_server_ciphers ssl_preread ssl_protocols ssl_reject_handshake \
    ssl_trusted_certificate ssl_verify_client ssl_verify_depth sticky try_files upstream valid_referers \
    error_page http stream stub_status check check_http_send check_http_expect_alive check_status \
    vhost_traffic_status_display auth_request autoindex* default_type disable_symlinks expires grpc_pass_header gzip \
    gzip_static brotli_static gzip_types ignore_invalid_headers index proxy_cookie_* proxy_pass_header proxy_redirect proxy_request_buffering \
    underscores_in_headers charset etag types fastcgi_bind fastcgi_buffering fastcgi_connect_timeout fastcgi_hide_header \
    fastcgi_next_upstream fastcgi_param fastcgi_pass fastcgi_pass_header fastcgi_read_timeout fastcgi_request_buffering \
    fastcgi_socket_keepalive fastcgi_split_path_info";

const ONLY_FILES: &str = "`X-Accel-Redirect` can lead only to a prefix with plain files, so a response that leads here gets status 502";

/// The directives with a verdict for which `off` is what changes a response.
const ON_BY_DEFAULT: &str = "chunked_transfer_encoding if_modified_since merge_slashes";

/// The values with which a directive says what Cygnet does anyway.
const AS_CYGNET: [(&str, &str); 4] = [
    ("if_modified_since", "exact"),
    ("max_ranges", "1"),
    ("chunked_transfer_encoding", "on"),
    ("merge_slashes", "on"),
];

pub(super) const UNTRUSTED_PROXY: &str = "the proxy counts as the client: `trusted_proxies` holds for a whole site, is recursive, and cannot have all addresses";

/// Verdicts, each with its message and its directives. The first match counts.
const VERDICTS: &[(Severity, &str, &str)] = &[
    (
        NotNeeded,
        "Cygnet manages its own process, connections and buffers",
        "user pid daemon master_process worker_* events load_module pcre_jit thread_pool timer_resolution lock_file \
         sendfile sendfile_max_chunk tcp_nopush tcp_nodelay aio aio_write directio output_buffers postpone_output \
         reset_timedout_connection lingering_* keepalive keepalive_requests keepalive_time keepalive_disable zone ntlm \
         types_hash_* server_names_hash_* variables_hash_* map_hash_* proxy_headers_hash_* client_body_buffer_size \
         client_body_temp_path client_header_buffer_size proxy_buffer_size proxy_buffers \
         proxy_busy_buffers_size proxy_temp_* proxy_max_temp_file_size \
         proxy_http_version open_file_cache* grpc_buffer_size preread_* http2_* http3_* quic_* subrequest_output_buffer_size \
         fastcgi_temp_* fastcgi_buffer_size fastcgi_buffers fastcgi_busy_buffers_size fastcgi_max_temp_file_size \
         fastcgi_keep_conn uwsgi_temp_path scgi_temp_path env working_directory *_pool_size client_body_in_single_buffer \
         read_ahead *send_lowat directio_alignment proxy_protocol_timeout msie_* check_shm_size check_keepalive_requests",
    ),
    (
        NotNeeded,
        "Cygnet logs its own events to the journal",
        "error_log log_not_found log_subrequest rewrite_log limit_req_log_level limit_conn_log_level open_log_file_cache \
         uninitialized_variable_warn",
    ),
    (NotNeeded, "a format has no effect by itself", "log_format"),
    (NotNeeded, "a path that ends with a script needs no index", "fastcgi_index"),
    (Broken, "Cygnet passes requests on over HTTP or FastCGI only", "uwsgi_pass scgi_pass"),
    (Lost, "a file counts as unmodified if its time equals that in the request", "if_modified_since"),
    (Lost, "a request for one range gets it, and one for several gets the whole file", "max_ranges"),
    (Different, "Cygnet's own limit on the size of a request's head applies", "large_client_header_buffers"),
    (Minor, "a response of unknown length is sent in chunks", "chunked_transfer_encoding"),
    (
        NotNeeded,
        "Cygnet has its own defaults for TLS sessions and key exchange",
        "ssl_session_* ssl_dhparam ssl_buffer_size ssl_handshake_timeout ssl_early_data \
         proxy_ssl_session_reuse ssl_engine",
    ),
    (NotNeeded, "`cygnet status` and the metrics cover every service", "status_zone vhost_traffic_status_*"),
    (Different, "Cygnet resolves names with /etc/resolv.conf, unless you add `[dns]`", "resolver"),
    (
        Minor,
        "`idle_timeout` limits how long a transfer may stall",
        "send_timeout proxy_send_timeout grpc_send_timeout fastcgi_send_timeout",
    ),
    (
        Different,
        "each server is tried once",
        "proxy_next_upstream_* grpc_next_upstream_* fastcgi_next_upstream_*",
    ),
    (
        Different,
        "a UDP flow keeps its server, and passes every response, until `idle_timeout` ends it",
        "proxy_responses proxy_requests",
    ),
    (Different, "Cygnet accepts a server's certificate chain of any depth", "proxy_ssl_verify_depth"),
    (Different, "Cygnet's own TLS versions and ciphers apply", "proxy_ssl_protocols proxy_ssl_ciphers"),
    (Lost, "Cygnet's own choice of groups, signatures and options applies", "ssl_conf_command"),
    (Different, "Cygnet staples only an OCSP response from a file (docs/reference/tls.md)", "ssl_stapling"),
    (Minor, "a redirect to a path stays relative", "absolute_redirect port_in_redirect"),
    (Lost, "a redirect to a path keeps the client's host", "server_name_in_redirect"),
    (Different, "repeated slashes are merged where they would select another rule", "merge_slashes"),
    (Lost, "Cygnet compresses only with gzip", "brotli zstd"),
    (Lost, "Cygnet does not decompress responses", "gunzip"),
    (
        Lost,
        "Cygnet has no cache, so all requests reach the servers",
        "proxy_cache proxy_store fastcgi_cache fastcgi_store slice",
    ),
    (
        Lost,
        "the responses of the servers pass unchanged",
        "proxy_intercept_errors fastcgi_intercept_errors fastcgi_catch_stderr sub_filter ssi add_before_body add_after_body",
    ),
    (
        Open,
        "the concurrent connections of a client are not limited; see `client_rate` and `max`",
        "limit_conn",
    ),
    (
        Lost,
        "Cygnet does not limit bandwidth",
        "limit_rate fastcgi_limit_rate proxy_limit_rate proxy_download_rate proxy_upload_rate",
    ),
    (Lost, UNTRUSTED_PROXY, "set_real_ip_from"),
    (Lost, "requests are not mirrored", "mirror"),
    (Lost, "the server gets the client's method, headers and body", "proxy_method *_pass_request_*"),
    (Lost, ONLY_FILES, "internal"),
    (
        Lost,
        "a request ends when its client closes the connection",
        "proxy_ignore_client_abort fastcgi_ignore_client_abort",
    ),
    (Lost, "a check passes with status 200 to 399, or when it can connect", "match"),
    (Lost, "Cygnet has no mail proxy; balance the ports as TCP services", "mail"),
    (Lost, "use `cygnet status`, the page or the metrics instead", "api"),
    (Lost, "the key must be stored without a passphrase", "ssl_password_file proxy_ssl_password_file"),
    (
        NotNeeded,
        "only adjusts a directive that has its own verdict",
        "gzip_* brotli_* zstd_* proxy_cache_* proxy_no_cache proxy_ignore_headers sub_filter_* charset_* limit_conn_* \
         limit_rate_after real_ip_* ssl_stapling_* resolver_timeout fastcgi_cache_* fastcgi_no_cache fastcgi_ignore_headers uwsgi_* \
         scgi_* *_charset ssi_* recursive_error_pages mirror_request_body proxy_store_access",
    ),
];

pub(super) fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|pattern| crate::syntax::wildcard::matches(pattern, name))
}

fn verdict(name: &str) -> Option<(Severity, &'static str)> {
    if lists("set map geo split_clients auth_request_set", name) {
        return Some((NotNeeded, "the uses of the variable have their own verdicts"));
    }
    if has_translator(name) {
        return Some((NotNeeded, "has no effect on what is translated"));
    }
    VERDICTS.iter().find(|(.., names)| lists(names, name)).map(|(verdict, message, _)| (*verdict, *message))
}

/// Whether a translator uses the directive in the places that it knows.
pub(super) fn has_translator(name: &str) -> bool {
    lists(TRANSLATED, name)
}

/// Whether a directive can keep a request from the servers, by whatever status.
pub(super) fn is_gate(statement: &Statement) -> bool {
    match &*statement.name {
        "if" | "limit_except" => statement.block.statements().iter().any(is_gate),
        "deny" | "return" | "rewrite" | "auth_basic" | "auth_request" => true,
        name => RESTRICTIONS.contains(&name),
    }
}

/// Whether the directive is known to have no password among its arguments.
pub(super) fn has_public_arguments(name: &str) -> bool {
    !name.ends_with("_param") && verdict(name).is_some()
}

pub(super) fn is_known(name: &str) -> bool {
    verdict(name).is_some() || RESTRICTIONS.contains(&name)
}

/// Gives a verdict to each known directive that no translator has judged.
pub(super) fn judge_remaining(main: &Block, notes: &mut Notes) {
    let mut idle = HashMap::new();
    judge_idle(main, false, &mut idle);
    let mut targets = HashSet::new();
    main.walk(&mut |it| targets.extend(it.args.peek().last().filter(|_| it.name != "location")));
    main.walk(&mut |statement: &Statement| {
        if statement.name == "location" {
            judge_server_settings(&statement.block, notes);
            // Only a server's response can lead to a named location that no directive names.
            if matches!(statement.args.peek(), [name] if name.starts_with('@') && !targets.contains(name))
                && statement.block.get("proxy_pass").is_some()
                && !notes.has_verdict(statement.directive)
            {
                notes.lost(statement.directive, ONLY_FILES);
            }
        }
    });
    main.walk(&mut |statement: &Statement| {
        let Statement { name, directive, .. } = statement;
        let why_idle = idle.get(directive).copied().flatten();
        match verdict(name) {
            _ if notes.has_verdict(*directive) => {}
            _ if name == "http" || name == "stream" => notes.translated(*directive),
            Some(_) if why_idle.is_some() => notes.not_needed(*directive, why_idle.unwrap_or_default()),
            Some((verdict, message)) if name.contains("_pass_request_") => {
                if statement.is_off() {
                    notes.remark(*directive, verdict, message);
                } else {
                    notes.translated(*directive);
                }
            }
            _ if name == "set" && matches!(statement.arg(0), "$args" | "$query_string" | "$limit_rate") => {
                notes.lost(*directive, "the query and the bandwidth of a request stay as they are");
            }
            Some((NotNeeded, why)) => notes.not_needed(*directive, why),
            _ if AS_CYGNET
                .iter()
                .any(|(known, value)| known == name && statement.args.peek() == [*value]) =>
            {
                statement.args.ignore_all();
                notes.translated(*directive);
            }
            _ if statement.is_off() && is_known(name) && !lists(ON_BY_DEFAULT, name) => {
                notes.not_needed(*directive, "the feature is off");
            }
            Some((verdict, message)) => notes.remark(*directive, verdict, message),
            None => {}
        }
    });
}

/// Records for each directive of a module why it has no effect in nginx, if it has none. `inherits_pages`: whether an enclosing block
/// has an `error_page`.
fn judge_idle(block: &Block, inherits_pages: bool, idle: &mut HashMap<Directive, Option<&'static str>>) {
    let mut used = HashSet::new();
    block.walk(&mut |statement| _ = used.insert(statement.name.as_str()));
    let has_pages = inherits_pages || block.get("error_page").is_some();
    for Statement { name, directive, block, .. } in block.statements() {
        if matches!(&**name, "http" | "server" | "location") {
            judge_idle(block, has_pages, idle);
        }
        let Some((module @ ("proxy" | "fastcgi"), setting)) = name.split_once('_') else { continue };
        let why = if !used.contains(&*format!("{module}_pass")) {
            Some("no request is passed on from here")
        } else if setting == "intercept_errors" && !has_pages && !used.contains("error_page") {
            Some("no `error_page` would replace a server's response")
        } else {
            None
        };
        // A line of an included file may have an effect in another place.
        idle.entry(*directive).and_modify(|known| *known = known.and(why)).or_insert(why);
    }
}

/// Reports the directives of a location that Cygnet has only for a whole server.
fn judge_server_settings(location: &Block, notes: &mut Notes) {
    location.walk(&mut |Statement { name, directive, .. }: &Statement| match name.as_str() {
        _ if notes.has_verdict(*directive) => {}
        "error_page" => notes.lost(*directive, "errors keep their status, and have the pages of the server"),
        "client_body_timeout" | "keepalive_timeout" | "access_log" => {
            notes.different(*directive, "the location has the setting of its server");
        }
        _ => {}
    });
}

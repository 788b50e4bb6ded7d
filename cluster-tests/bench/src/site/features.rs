//! The features of a site. A load of one of them adds one rule to the site.

use std::io::read_to_string;

use anyhow::{Result, ensure};
use cygnet_lab::identity::NAME;
use flate2::read::GzDecoder;

use super::curl::Curl;
use crate::application::php_socket;
use crate::origin::{self, Document};
use crate::peers::Setup;
use crate::request::Request;
use crate::sandbox::FEATURE_SERVER;
use crate::workload::Workload;

// The site's usual servers have none of these paths, so only the feature's rule can lead to the right response.
pub(crate) const FILE_512: Document = Document { path: "/files/page", ..origin::PAGE };
pub(crate) const FILE_100K: Document = Document { path: "/files/large", ..origin::LARGE };
pub(crate) const FILE_1M: Document = Document { path: "/files/download", ..origin::DOWNLOAD };
pub(crate) const SCRIPT: Document = Document { path: "/app/articles/7", bytes: 512 };
pub(crate) const UPLOAD: Document = Document { path: "/feature/upload", bytes: 1 << 20 };
pub(crate) const WEBSOCKET_MESSAGE: Document = Document { path: "/feature/socket", bytes: 120 };
pub(crate) const GRPC_MESSAGE: Document = Document { path: "/feature/Echo", bytes: 512 };
pub(crate) const SECRET: Document = Document { path: "/feature/page", ..origin::PAGE };

/// The level at which nginx's output has the size of Cygnet's.
const NGINX_GZIP_LEVEL: u8 = 2;
/// The size of the compressed text. CPU times are comparable only if each proxy is within 3 % of it.
pub(crate) const GZIP_BYTES: usize = 19_100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Files,
    Php,
    Gzip,
    Auth,
    /// Uploads that the proxy passes on at once.
    Upload,
    /// Uploads that the proxy stores first.
    Buffer,
    WebSocket,
    Grpc,
    TlsServer,
}

impl Feature {
    /// Whether the rule sends `/feature` to [`FEATURE_SERVER`].
    pub(crate) const fn has_server(self) -> bool {
        !matches!(self, Self::Files | Self::Php | Self::Gzip | Self::Auth)
    }

    pub(crate) const fn is_in_haproxy(self) -> bool {
        matches!(self, Self::Upload | Self::WebSocket | Self::Grpc | Self::TlsServer)
    }

    pub(crate) fn cygnet_rule(self, setup: &Setup) -> String {
        let folder = setup.shared.display();
        match self {
            Self::Files => format!("{{ path = '/files', files = '{folder}/www' }}"),
            Self::Php => format!(
                "{{ path = '/app', files = '{folder}/app', scripts = ['/index.php'], fallback = '/index.php', \
                 servers = ['unix:{}'] }}",
                php_socket(&setup.shared).display()
            ),
            Self::Gzip => "{ path = '/text', compress = true }".to_owned(),
            Self::Auth => "{ path = '/page', auth = { service = 'api', path = '/verify' } }".to_owned(),
            Self::Buffer => "{ path = '/feature', buffer = true, service = 'feature' }".to_owned(),
            Self::Upload | Self::WebSocket | Self::Grpc | Self::TlsServer => {
                "{ path = '/feature', service = 'feature' }".to_owned()
            }
        }
    }

    /// More keys of the feature's server.
    pub(crate) fn cygnet_server(self, setup: &Setup) -> String {
        match self {
            Self::Grpc => ", http2 = true".to_owned(),
            Self::TlsServer => {
                format!(", tls = {{ name = '{NAME}', authorities = '{}' }}", setup.authority())
            }
            _ => String::new(),
        }
    }

    /// More options of the feature's server.
    pub(crate) fn haproxy_server(self, setup: &Setup) -> String {
        match self {
            Self::Grpc => " proto h2".to_owned(),
            // Without `no-check-ssl`, each check would be a handshake.
            Self::TlsServer => format!(" ssl verifyhost {NAME} ca-file {} no-check-ssl", setup.authority()),
            _ => String::new(),
        }
    }

    /// nginx has no `open_file_cache` here, because it would then miss a changed file, which Cygnet does not.
    pub(crate) fn nginx_locations(self, setup: &Setup) -> String {
        let folder = setup.shared.display();
        match self {
            Self::Files => format!("location /files/ {{ alias {folder}/www/; sendfile on; tcp_nopush on; }}"),
            Self::Php => format!(
                "location /app/ {{ root {folder}; try_files $uri /app/index.php$is_args$args; }}
                location = /app/index.php {{ root {folder}; include /etc/nginx/fastcgi.conf; fastcgi_keep_conn {};
                    fastcgi_pass feature; }}",
                if setup.workload == Workload::SitePhpKept { "on" } else { "off" }
            ),
            Self::Gzip => format!(
                "location /text {{ gzip on; gzip_vary on; gzip_types text/plain; gzip_comp_level {NGINX_GZIP_LEVEL};
                    proxy_buffer_size 128k; proxy_buffers 4 128k; proxy_pass http://servers; }}"
            ),
            Self::Auth => "location /page { auth_request /verify; proxy_pass http://servers; }
                location = /verify { internal; proxy_pass http://servers; }"
                .to_owned(),
            Self::Upload => "location /feature/ { client_max_body_size 0; client_body_buffer_size 128k;
                    proxy_request_buffering off; proxy_pass http://feature; }"
                .to_owned(),
            Self::Buffer => "location /feature/ { proxy_pass http://feature; }".to_owned(),
            Self::WebSocket => "location /feature/ { proxy_set_header Host $host; proxy_set_header Connection upgrade;
                    proxy_set_header Upgrade $http_upgrade; proxy_pass http://feature; }"
                .to_owned(),
            Self::Grpc => "location /feature/ { grpc_set_header X-Forwarded-For $remote_addr;
                    grpc_set_header X-Forwarded-Proto $scheme; grpc_pass grpc://feature; }"
                .to_owned(),
            Self::TlsServer => format!(
                "location /feature/ {{ proxy_ssl_protocols TLSv1.3; proxy_ssl_verify on; proxy_ssl_name {NAME};
                    proxy_ssl_trusted_certificate {}; proxy_pass https://feature; }}",
                setup.authority()
            ),
        }
    }

    /// The address of nginx's upstream `feature`.
    pub(crate) fn nginx_server(self, setup: &Setup) -> String {
        match self {
            Self::Php => format!("unix:{}", php_socket(&setup.shared).display()),
            _ => FEATURE_SERVER.to_owned(),
        }
    }

    /// Checks the part of the feature's work that the load's responses do not show.
    pub(super) fn prove(self, setup: &Setup, visitor: &Request) -> Result<()> {
        let curl = Curl::new(setup);
        let document = setup.workload.document();
        let request = visitor.to(document.path);
        match self {
            Self::Gzip => {
                let body = curl.get(&request)?.body;
                let text = read_to_string(GzDecoder::new(body.as_slice()))?;
                ensure!(text.as_bytes() == document.content(), "the text differs");
                let size = body.len();
                let is_comparable = size.abs_diff(GZIP_BYTES) <= GZIP_BYTES * 3 / 100;
                ensure!(is_comparable, "the compressed text has {size} bytes instead of about {GZIP_BYTES}");
            }
            Self::Auth => {
                let status = curl.get(&Request { headers: Vec::new(), ..request })?.status;
                ensure!(status == 401, "a request without a session gets {status}");
            }
            _ => {}
        }
        Ok(())
    }
}

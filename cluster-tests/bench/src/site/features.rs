//! Files, compression, authentication and buffering. A load of one of them adds one rule to the site.

use std::fs;

use anyhow::{Result, ensure};
use cygnet_lab::command;

use super::curl::Curl;
use crate::origin::{self, Document};
use crate::peers::Setup;
use crate::request::Request;
use crate::sandbox::UPLOAD_SERVER;

/// The servers have nothing below `/files`, so only the proxy can serve these.
pub(crate) const SMALL_FILE: Document = Document { path: "/files/page", ..origin::PAGE };
pub(crate) const LARGE_FILE: Document = Document { path: "/files/download", ..origin::DOWNLOAD };

/// The level at which nginx's output has the size of Cygnet's.
const NGINX_GZIP_LEVEL: u8 = 2;
/// The size of the compressed text. CPU times are comparable only if each proxy is within 3 % of it.
pub(crate) const GZIP_BYTES: usize = 19_100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Files,
    Gzip,
    Auth,
    Buffer,
}

impl Feature {
    pub(crate) fn cygnet_rule(self, setup: &Setup) -> String {
        match self {
            Self::Files => format!("{{ path = '/files', files = '{}/www' }}", setup.folder.display()),
            Self::Gzip => "{ path = '/text', compress = true }".to_owned(),
            Self::Auth => "{ path = '/page', auth = { service = 'api', path = '/verify' } }".to_owned(),
            Self::Buffer => format!("{{ path = '/upload', buffer = true, servers = ['{UPLOAD_SERVER}'] }}"),
        }
    }

    /// nginx has no `open_file_cache` here, because it would then miss a changed file, which Cygnet does not.
    pub(crate) fn nginx_locations(self, setup: &Setup) -> String {
        match self {
            Self::Files => format!(
                "location /files/ {{ alias {}/www/; sendfile on; tcp_nopush on; }}",
                setup.folder.display()
            ),
            Self::Gzip => format!(
                "location /text {{ gzip on; gzip_vary on; gzip_types text/plain; gzip_comp_level {NGINX_GZIP_LEVEL};
                    proxy_buffer_size 128k; proxy_buffers 4 128k; proxy_pass http://servers; }}"
            ),
            Self::Auth => "location /page { auth_request /verify; proxy_pass http://servers; }
                location = /verify { internal; proxy_pass http://servers; }"
                .to_owned(),
            Self::Buffer => format!("location /upload {{ proxy_pass http://{UPLOAD_SERVER}; }}"),
        }
    }

    /// Checks that the proxy does the feature's work.
    pub(super) fn prove(self, setup: &Setup, visitor: &Request) -> Result<()> {
        let curl = Curl::new(setup);
        let document = setup.workload.document();
        let request = visitor.to(document.path);
        match self {
            Self::Files => ensure!(curl.get(&request)?.body == document.content(), "the file differs"),
            Self::Gzip => {
                let body = curl.get(&request)?.body;
                let file = setup.folder.join("text.gz");
                fs::write(&file, &body)?;
                ensure!(command::run("zcat", &[file])?.as_bytes() == document.content(), "the text differs");
                let size = body.len();
                let is_comparable = size.abs_diff(GZIP_BYTES) <= GZIP_BYTES * 3 / 100;
                ensure!(is_comparable, "the compressed text has {size} bytes instead of about {GZIP_BYTES}");
            }
            Self::Auth => {
                let status = curl.get(&Request { headers: Vec::new(), ..request })?.status;
                ensure!(status == 401, "a request without a session gets {status}");
            }
            // The load's server takes one request at a time, so the load fails without buffering.
            Self::Buffer => {}
        }
        Ok(())
    }
}

//! The status page: a live view of the cluster for browsers. It only reads the API, and loads nothing from other sites.
//!
//! The files in `page/` are served as they are written, without a build step. `main.js` polls the API and draws one of
//! `views/`, which are composed of `parts/`. `make check` checks them with the tools in `package.json`.

#[cfg(test)]
mod tests;

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::from_fn;
use axum::routing::{MethodRouter, get};

const CSP_HEADER_VALUE: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Pairs the URL path of each file with its text.
macro_rules! embed {
    ($($file:literal,)+) => {
        &[$((concat!("/page/", $file), include_str!(concat!("page/", $file)))),+]
    };
}

const FILES: &[(&str, &str)] = embed![
    "api.js",
    "dom.js",
    "feed.js",
    "format.js",
    "headline.js",
    "main.js",
    "parts/certificate-table.js",
    "parts/charts.js",
    "parts/client-table.js",
    "parts/event-list.js",
    "parts/failure-table.js",
    "parts/filter.js",
    "parts/frame.js",
    "parts/icons.js",
    "parts/incidents.js",
    "parts/plot.js",
    "parts/rule-table.js",
    "parts/service-table.js",
    "parts/table.js",
    "parts/tiles.js",
    "parts/topology.js",
    "parts/verdict.js",
    "parts/widgets.js",
    "route.js",
    "selection.js",
    "states.js",
    "style/base.css",
    "style/frame.css",
    "style/graphs.css",
    "style/tables.css",
    "style/theme.css",
    "style/topology.css",
    "style/verdict.css",
    "views/certificates.js",
    "views/events.js",
    "views/overview.js",
    "views/service.js",
    "views/services.js",
    "views/traffic.js",
];

pub fn routes() -> Router {
    let index = Router::new().route("/", serve("text/html; charset=utf-8", include_str!("page/index.html")));
    FILES.iter().fold(index, |router, (path, text)| {
        let kind =
            if path.ends_with(".css") { "text/css; charset=utf-8" } else { "text/javascript; charset=utf-8" };
        router.route(path, serve(kind, text))
    })
}

fn serve(content_type: &'static str, text: &'static str) -> MethodRouter {
    get(async move || {
        let headers = [
            (CONTENT_TYPE, content_type),
            (CONTENT_SECURITY_POLICY, CSP_HEADER_VALUE),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "no-referrer"),
            (CACHE_CONTROL, "no-cache"),
        ];
        (headers, text)
    })
    .layer(from_fn(super::gzip::compress))
}

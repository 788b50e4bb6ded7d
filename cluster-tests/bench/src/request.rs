//! The request that a load repeats.

use cygnet_lab::identity::NAME;

/// A browser's headers, besides `Host` and `Cookie`.
const BROWSER: [&str; 8] = [
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0",
    "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8",
    "Accept-Language: en-US,en;q=0.5",
    "Accept-Encoding: gzip, deflate, br, zstd",
    "Referer: https://bench.example/catalog?page=2",
    "Sec-Fetch-Dest: document",
    "Sec-Fetch-Mode: navigate",
    "Sec-Fetch-Site: same-origin",
];
/// The application's cookies, among which a proxy must find its own.
const COOKIES: &str = "Cookie: session=8f14e45fceea167a5a36dedd4bea2543; theme=dark";

/// The head of a request.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) host: &'static str,
    pub(super) path: &'static str,
    /// All headers but `Host`, each as `Name: value`.
    pub(super) headers: Vec<String>,
}

impl Request {
    /// The shortest request, for proxies that do not read it.
    pub(super) const fn bare(path: &'static str) -> Self {
        Self { host: "bench", path, headers: Vec::new() }
    }

    /// A browser's request, with the proxy's `cookie` (`name=value`) if it has one.
    pub(super) fn browser(path: &'static str, cookie: Option<&str>) -> Self {
        let cookies = cookie.map_or_else(|| COOKIES.to_owned(), |cookie| format!("{COOKIES}; {cookie}"));
        Self { host: NAME, path, headers: BROWSER.map(str::to_owned).into() }.with(&cookies)
    }

    /// The same request for another path.
    pub(super) fn to(&self, path: &'static str) -> Self {
        Self { path, ..self.clone() }
    }

    /// Adds a header.
    pub(super) fn with(mut self, header: &str) -> Self {
        self.headers.push(header.to_owned());
        self
    }

    /// Makes the request the last one of its connection.
    pub(super) fn closing(self) -> Self {
        self.with("Connection: close")
    }

    /// The name and the value of each header but `Host`.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().filter_map(|header| header.split_once(": "))
    }

    /// The request as a GET of HTTP/1.1.
    pub(super) fn text(&self) -> String {
        self.head("GET")
    }

    /// The request as a POST of HTTP/1.1.
    pub(super) fn post(&self, body: &[u8]) -> Vec<u8> {
        let head = self.clone().with(&format!("Content-Length: {}", body.len())).head("POST");
        [head.as_bytes(), body].concat()
    }

    fn head(&self, method: &str) -> String {
        let headers: String = self.headers.iter().map(|header| format!("{header}\r\n")).collect();
        format!("{method} {} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n", self.path, self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_request_has_connection_close() {
        assert!(Request::bare("/x").closing().text().ends_with("\r\nConnection: close\r\n\r\n"));
        assert_eq!(Request::bare("/x").text(), "GET /x HTTP/1.1\r\nHost: bench\r\n\r\n");
    }

    #[test]
    fn browser_request_has_the_documented_size() {
        let text = Request::browser("/page", Some("lb=s1")).text();
        assert_eq!(text.lines().filter(|line| line.contains(": ")).count(), 10);
        assert!((450..550).contains(&text.len()), "{}", text.len());
        assert!(text.ends_with("; lb=s1\r\n\r\n"), "{text}");
    }
}

//! Turns `errorfile`, which holds a whole response, into a page, which holds its body.

use super::read::{Line, Section};
use super::rules::End;
use super::translation::Translation;
use crate::draft::{Table, Value};
use crate::report::Severity;

const STOCK: &str = "Cygnet sends its own line of text instead of HAProxy's stock page";
/// HAProxy's stock pages are shorter than this.
const STOCK_BYTES_MAX: usize = 200;

/// The headers of a page that Cygnet's own replace.
const OWN_HEADERS: [&str; 7] =
    ["cache-control", "connection", "content-length", "content-type", "expires", "pragma", "server"];
/// The statuses that only malformed and abandoned requests get.
const OF_INVALID_REQUESTS: [&str; 2] = ["400", "408"];

struct Page {
    status: u16,
    path: String,
}

/// The `errorfile` lines of a proxy, also those that it takes from `http-errors`. The last one of a status counts.
fn error_files<'a>(cx: &mut Translation<'a>, proxy: &'a Section) -> Vec<&'a Line> {
    let mut lines: Vec<&Line> = Vec::new();
    for line in proxy.beginning_with(&["errorfile"]) {
        let group = line.is("errorfiles").then(|| cx.config.section("http-errors", line.word(1)));
        let added = match group.flatten() {
            Some(group) => {
                [line.id, group.head.id].into_iter().for_each(|id| cx.notes.translated(id));
                let statuses = line.words_from(2);
                let is_wanted =
                    |it: &&Line| statuses.is_empty() || statuses.iter().any(|status| status == it.word(1));
                group.all("errorfile").filter(is_wanted).collect()
            }
            None => Vec::from_iter(line.is("errorfile").then_some(line)),
        };
        for line in added {
            lines.retain(|earlier| earlier.word(1) != line.word(1));
            lines.push(line);
        }
    }
    lines
}

fn convert(cx: &mut Translation<'_>, line: &Line) -> Option<Page> {
    let (status, named) = (line.word(1), line.word(2));
    let Some(response) = cx.read_bytes(named) else {
        if named.ends_with(&format!("/errors/{status}.http")) || named == "/dev/null" {
            cx.notes.minor(line.id, "the file cannot be read here, and is taken for a stock page: Cygnet sends its own line of text");
        } else {
            cx.notes.lost(line.id, "the file cannot be read here, so Cygnet sends its own line of text");
        }
        return None;
    };
    let ends_head = |at: &usize| response[..*at].ends_with(b"\n\n") || response[..*at].ends_with(b"\n\r\n");
    let (head, body) = response.split_at((0..=response.len()).find(ends_head).unwrap_or(response.len()));
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let mut names = head.lines().skip(1).filter_map(|line| Some(line.split_once(':')?.0));
    if let Some(name) = names.find(|name| !OWN_HEADERS.contains(name) && *name != "location") {
        let severity =
            if OF_INVALID_REQUESTS.contains(&status) { Severity::Different } else { Severity::Lost };
        cx.notes.remark(
            line.id,
            severity,
            &format!("the response lacks the file's headers, such as `{name}`"),
        );
    }
    let keeps_status = head.split_whitespace().nth(1) == Some(status);
    if keeps_status
        && body.starts_with(format!("<html><body><h1>{status} ").as_bytes())
        && body.len() < STOCK_BYTES_MAX
    {
        cx.notes.minor(line.id, STOCK);
        return None;
    }
    let Some(status) = head.split_whitespace().nth(1).and_then(|status| status.parse().ok()) else {
        cx.notes.lost(line.id, "the file holds no HTTP response, so Cygnet sends its own line of text");
        return None;
    };
    if head.contains("\nlocation:") {
        cx.notes.lost(line.id, "an error page cannot redirect, so Cygnet sends its own line of text");
        return None;
    }
    let content_type = head.lines().find_map(|line| line.strip_prefix("content-type:")).unwrap_or("html");
    cx.notes.minor(line.id, "Cygnet sends a copy of the page's body, with its own headers");
    Some(Page { status, path: body_file(cx, status, content_type, body) })
}

/// Adds a body to the output. The file's extension selects the `Content-Type`.
pub(super) fn body_file(cx: &mut Translation<'_>, status: u16, content_type: &str, body: &[u8]) -> String {
    let extensions = ["html", "json", "svg", "xml", "css", "png"];
    let extension = extensions.into_iter().find(|it| content_type.contains(it)).unwrap_or("txt");
    cx.draft.file(&format!("{status}.{extension}"), body)
}

/// Adds a proxy's pages to `[service.http]`.
pub(super) fn add<'a>(cx: &mut Translation<'a>, proxy: &'a Section, http: &mut Table) {
    let mut pages = if let Some(Value::Map(pages)) = http.get("pages") { pages.clone() } else { Vec::new() };
    let mut sources = Vec::new();
    for line in error_files(cx, proxy).into_iter().filter(|line| line.word(1).starts_with(['4', '5'])) {
        let Some(page) = convert(cx, line) else { continue };
        // Only rules give status 403, and `response` has given them the status in the file.
        if page.status.to_string() != line.word(1) && line.word(1) != "403" {
            cx.notes.lost(
                line.id,
                "after a failure Cygnet sends the status of the failure, not the one in the file",
            );
        }
        pages.push((line.word(1).to_owned(), page.path.into()));
        sources.push(line.id);
    }
    if !sources.is_empty() {
        http.set("pages", Value::map(pages), sources);
    }
}

/// The response that a proxy itself sends for a status. Its error file can have another status.
pub(super) fn response<'a>(cx: &mut Translation<'a>, proxy: &'a Section, status: u16) -> End {
    let line = error_files(cx, proxy).into_iter().find(|line| line.word(1) == status.to_string());
    match line.and_then(|line| convert(cx, line)) {
        Some(Page { status, path }) if !matches!(status, 204 | 205 | 304) => {
            End::Respond { status, text: None, file: Some(path), headers: Vec::new() }
        }
        page => End::status(page.map_or(status, |page| page.status)),
    }
}

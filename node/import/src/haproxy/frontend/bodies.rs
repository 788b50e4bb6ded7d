//! Translates `compression` and `option http-buffer-request`, which a frontend or a backend can have.

use crate::draft::{ANY_BODY, Table, Value};
use crate::haproxy::read::Section;
use crate::haproxy::translation::Translation;

/// The keys `buffer`, `max_body` and `compress` for the requests that a frontend sends to a backend.
pub(super) fn keys(cx: &mut Translation<'_>, frontend: &Section, backend: &Section) -> Table {
    let mut keys = Table::default();
    let last = |keyword: &str| backend.last(keyword).or(frontend.last(keyword));
    if let Some(line) = backend.option("http-buffer-request").or(frontend.option("http-buffer-request")) {
        cx.notes.different(line.id, "Cygnet waits for the whole body, and sends it with `Content-Length`");
        keys.set("buffer", true, [line.id]).set("max_body", ANY_BODY, None);
    }
    let Some(algorithms) = last("compression algo").or(last("compression algo-res")) else { return keys };
    if !algorithms.has("gzip") {
        cx.notes.lost(
            algorithms.id,
            "Cygnet compresses only with gzip, so responses pass as the servers send them",
        );
        return keys;
    }
    algorithms.ignore_all();
    cx.notes
        .minor(algorithms.id, "Cygnet compresses responses with status 200 from 1 KiB on, and sets `Vary`");
    let types =
        [backend, frontend].into_iter().map(|proxy| media_types(cx, proxy)).find(|types| !types.is_empty());
    if types.is_none() {
        cx.notes.different(algorithms.id, "only the usual types of text are compressed");
    }
    keys.set("compress", types.map_or(true.into(), Value::from), [algorithms.id]);
    keys
}

/// HAProxy compares only the beginning of a type, so `text/` stands for all of its kind.
fn media_types(cx: &mut Translation<'_>, proxy: &Section) -> Vec<String> {
    let mut types = Vec::new();
    for line in proxy.all("compression type").chain(proxy.all("compression type-res")) {
        cx.notes.translated(line.id);
        for word in line.words_from(2) {
            let name = word.split([';', ',']).next().unwrap_or_default().trim_end_matches('/');
            types.push(if name.contains('/') { name.to_owned() } else { format!("{name}/*") });
        }
    }
    types
}

//! Writes the keys with which a site takes its client's address from a header.

use super::Table;
use crate::report::{Directive, Notes};

/// `sources` are the directives that name the networks, and `source` is the one that names the header.
pub(crate) fn add(
    http: &mut Table,
    networks: (Vec<String>, Vec<Directive>),
    (header, source): (&str, Directive),
    notes: &mut Notes,
) {
    notes.different(
        source,
        "an invalid address gets status 400, and it is the proxy's address that joins `X-Forwarded-For`",
    );
    set_keys(http, networks, (header, source), notes);
}

/// Like [`add`], for a service that has no `forwarded = "append"`.
pub(crate) fn set_keys(
    http: &mut Table,
    (networks, sources): (Vec<String>, Vec<Directive>),
    (header, source): (&str, Directive),
    notes: &mut Notes,
) {
    http.set("trusted_proxies", networks, sources);
    if header.eq_ignore_ascii_case("x-forwarded-for") {
        notes.different(source, "the client is the last address in the header that is not trusted");
    } else {
        http.set("client_header", header, [source]);
        notes.different(source, "the header is removed from the requests of other peers");
    }
}

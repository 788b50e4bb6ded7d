//! Responses that name a file in place of their body.

use super::*;

#[test]
fn a_response_that_names_a_file_gets_502_and_an_event() {
    for keys in ["", "http.response_headers = { 'X-Accel-*' = false, X-Sendfile = false }"] {
        for header in ["X-Accel-Redirect", "x-sendfile"] {
            for_each_pair(keys, |pair| {
                let (_, response) = heads(pair, &head("GET /", ""), 200, &format!("{header}: /private/a"));
                expect(&response, " 502|!/private");
                assert_eq!(pair.stand.events_with("which Cygnet does not follow"), 1);
            });
        }
    }
}

#[test]
fn an_exemption_passes_the_header_to_a_proxy_in_front() {
    for_each_pair("http.response_headers = { X-Accel-Redirect = true }", |pair| {
        let status_with = |headers| heads(pair, &head("GET /", ""), 200, headers).1;
        expect(&status_with("X-Accel-Redirect: /private/a"), " 200|x-accel-redirect: /private/a");
        expect(&status_with("X-Accel-Buffering: no"), " 200");
        expect(&status_with("X-Accel-Redirect: /private/a|X-Sendfile: /a"), " 502");
    });
}

use super::*;

#[test]
fn headers_are_added_defaulted_rewritten_and_removed_by_pattern() {
    let keys = r"http.request_headers = { '*_*' = false, Api_Key = true, Lang = { default = 'en' }, Zone = { default = 'a' }, Via = '{header.Nope}', Id = '{request_id}' }
        http.response_headers.Policy = { add = 'ours' }
        http.response_headers.Cache-Control = { set = 'long', errors = false }
        http.response_headers.Set-Cookie = [{ regex = 'Path=/(\w*)', to = 'Path=/{host}/{1}' }, { regex = '$', to = '; Secure' }]
        http.response_headers.'X-Debug-*' = false";
    for_each_pair(keys, |pair| {
        let request = head("GET /", "A_B: 1|A-B: 2|Api_Key: k|Zone: b|Via: forged");
        let sent =
            "Policy: theirs|Cache-Control: short|Set-Cookie: a=1; Path=/x|Set-Cookie: b=2|X-Debug-Sql: 1";
        let (at_server, at_client) = heads(pair, &request, 200, sent);
        expect(&at_server, "!a_b|a-b: 2|api_key: k|lang: en|zone: b|!zone: a|!via");
        expect(
            &at_client,
            "policy: theirs|policy: ours|long|!short|a=1; path=/h/x; secure\r|b=2; secure\r|!debug",
        );
        let id = pair.logged(1)[0]["request_id"].as_str().unwrap().to_owned();
        expect(&at_server, &format!("\nid: {id}\r"));

        let (at_server, at_client) = heads(pair, &request, 404, sent);
        expect(&(at_server + &at_client), &format!("short|!long|ours|!{id}"));
    });
}

#[test]
fn a_redirect_to_the_edited_host_leads_back_to_the_site() {
    let keys = "rule = [{ path = '/app', rewrite = '/in', request_headers = { Host = 'inner' } }]";
    for_each_pair(keys, |pair| {
        for (sent, expected) in [
            ("http://inner:80/in/login?x", "http://h/app/login?x"),
            ("http://inner/inside", "http://inner/inside"),
            ("http://inner.test/in/", "http://inner.test/in/"),
            ("https://inner/in/", "https://inner/in/"),
            ("/in/login", "/in/login"),
        ] {
            let at_client = heads(pair, &head("GET /app/x", ""), 302, &format!("Location: {sent}")).1;
            expect(&at_client, &format!("location: {expected}\r"));
        }
    });
}

#[test]
fn a_client_cannot_send_the_headers_that_servers_believe() {
    let request = head(
        "GET /",
        "Forwarded: forged|X-Real-IP: forged|X_Forwarded_Host: forged|X-Forwarded-User: anna|SCRIPT_NAME: /x|A_B: 1",
    );
    for (keys, texts) in [
        ("", "!forged|!anna|x-forwarded-host: h\r|script_name|a_b"),
        ("http.request_headers = { 'X-Forwarded-*' = true }", "!forged|anna"),
        ("rule = [{ path = '/admin', respond = 403 }]", "!script_name|a_b"),
        ("http.forwarded = 'keep'", "x-real-ip: forged"),
    ] {
        for_each_pair(keys, |pair| expect(&heads(pair, &request, 200, "").0, texts));
    }
}

#[test]
fn the_server_and_the_log_get_the_client_behind_a_trusted_proxy() {
    let keys = "http.trusted_proxies = '127.0.0.0/8'\nclients = '192.0.2.0/24'\nclient_rate = '1/1h'";
    for_each_pair(keys, |pair| {
        let request = head("GET /", "X-Forwarded-For: 10.0.0.1, 192.0.2.7|X-Forwarded-Proto: https");
        expect(
            &heads(pair, &request, 200, "").0,
            "x-forwarded-for: 192.0.2.7\r|x-forwarded-proto: https|!10.0.0.1",
        );
        assert_eq!(pair.logged(1)[0]["client"], "192.0.2.7");
        assert_eq!(pair.request(&head("GET /", "X-Forwarded-For: 192.0.2.7, 10.0.0.1")).head().status(), 403);
    });
}

//! The settings for logins.

use super::*;

#[test]
fn any_written_response_timeout_replaces_the_default_for_logins() {
    for (line, seconds) in [
        ("", Some(5)),
        ("http.response_timeout = '30s'", Some(30)),
        ("http.response_timeout = '5m'", Some(300)),
        ("http.response_timeout = 'never'", None),
        ("[defaults.http]\nresponse_timeout = '9s'", Some(9)),
    ] {
        let service = "[[service]]\nname = 'sso'\nlisten = ['10.1.0.9:80']\nservers = ['10.1.0.1:80']\nhttp.balance = 'request'";
        let config = parse_cluster(&format!("{service}\n{line}"), "c").unwrap();
        let timeout = config.services[0].http.as_ref().unwrap().subrequest_timeout;
        assert_eq!(timeout.map(|timeout| timeout.as_secs()), seconds, "{line}");
        assert_eq!(parse_cluster(&to_toml(&config), "c").unwrap(), config);
    }
}

fn redirect(url: &str) -> String {
    format!("[[site]]\nnames = ['a.test']\nrule = [{{ redirect = '{url}' }}]")
}

#[test]
fn a_wrong_suffix_is_refused_with_the_right_one() {
    for (url, remedy) in
        [("/?a={header.A:url}", "write {header.A:encoded}"), ("/?a={1:encoded}", "write {1},")]
    {
        let problems = format!("{:?}", parse_cluster(&redirect(url), "c").unwrap_err());
        assert!(problems.contains(remedy), "{problems}");
    }
}

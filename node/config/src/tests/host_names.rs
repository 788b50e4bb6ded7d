//! The default site, patterns of names, and `tls = "refuse"`.

use super::sites::{assert_refused, parsed};
use super::*;

const REFUSING: &str = "[[site]]\nnames = ['*']\ntls = 'refuse'\n";

fn site(name: &str, keys: &str) -> String {
    format!("[[site]]\nnames = ['{name}']\nservers = ['10.1.0.1:80']\n{keys}\n")
}

#[test]
fn no_certificate_is_ordered_for_a_pattern_of_several_labels() {
    for (pattern, name) in
        [("*", "default"), ("**.Bücher.test", "__.xn--bcher-kva.test"), ("Mail.*", "mail._")]
    {
        assert_refused(&site(pattern, ""), "no CA issues a certificate");
        assert_refused(&site(pattern, "tls.certificate = 'acme'"), "no CA issues a certificate");
        let config = parsed(&site(pattern, "tls.certificate = '/a.pem'"));
        assert_eq!(config.services[0].name, name);
        assert_eq!(parsed(&to_toml(&config)), config);
    }
    for pattern in ["**", "*.*", "*.a.*", "a.*.org", "a*.org", ".a.org", "***.a.org"] {
        assert_refused(&site(pattern, "tls = false"), "is not a host name");
    }
}

#[test]
fn the_hosts_of_rules_are_compared_as_patterns() {
    let rules = |rules| site("**.a.test", &format!("tls = false\nrule = [{rules}]"));
    parsed(&rules("{ host = '*.a.test' }, { host = 'mail.*' }, { host = '**.a.test' }"));
    assert_refused(&rules("{ host = '**.a.test' }, { host = '*.b.a.test' }"), "the first match wins");
    assert_refused(&rules("{ host = 'a.test' }"), "gets no requests for a.test");
}

#[test]
fn a_refusing_site_has_only_names_and_the_tls_ports_of_other_sites() {
    let served = site("a.test", "");
    let config = parsed(&format!("{REFUSING}{served}"));
    assert!(config.services[0].listeners().eq(&config.services[1].listen));
    assert_eq!(parsed(&to_toml(&config)), config);
    assert_refused(REFUSING, "no site serves 0.0.0.0:443");
    assert_refused(&format!("{served}{REFUSING}servers = ['10.1.0.1:80']"), "gets no requests");
    let wide = site("*.test", "");
    let closed = parsed(&(REFUSING.replace('*', "a.test") + &wide));
    assert_eq!(
        losses::losses(&parsed(&(served + &wide)), &closed),
        ["a.test on 0.0.0.0:443", "a.test on [::]:443"]
    );
}

#[test]
fn the_host_variable_is_short_for_name_from_host() {
    let with = |tls| site("a.test", &format!("emergency = {{ address = 'b.test:443', tls.{tls} }}"));
    assert_eq!(parsed(&with("name = '{host}'")), parsed(&with("name_from_host = true")));
}

use super::*;
use crate::change::diff::diff;
use crate::model::{Certificate, ClusterConfig};

fn file(certificate: &str, more: &str) -> String {
    format!(
        "[[service]]\nname = 'mail'\nlisten = ['192.0.2.1:993']\nserver = [{{ name = 's1', address = '10.0.0.1:143' }}]\n\
         [service.tls]\ncertificate = '{certificate}'\n{more}"
    )
}

#[test]
fn the_order_and_case_of_names_have_no_meaning() {
    let cluster =
        parse_cluster(&file("ACME:Mail.example.org, imap.example.org,mail.example.org", ""), "c").unwrap();
    let names = ["imap.example.org", "mail.example.org"].map(str::to_owned).to_vec();
    assert_eq!(cluster.services[0].tls.as_ref().unwrap().certificate, Certificate::Acme(names));
    assert_eq!(cluster.authorities()[0].host(), "acme-v02.api.letsencrypt.org");
}

#[test]
fn a_site_orders_a_certificate_for_its_names_unless_it_has_another() {
    let site =
        "[[site]]\nnames = ['www.a.test', 'A.test']\nlisten = ['192.0.2.1:443']\nservers = ['10.0.0.1:80']\n";
    for (tls, expected) in [
        ("", "acme:a.test,www.a.test"),
        ("tls.oldest = '1.3'", "acme:a.test,www.a.test"),
        ("tls.certificate = 'acme'", "acme:a.test,www.a.test"),
        ("tls.certificate = 'acme:b.test'", "acme:b.test"),
        ("tls.certificate = '/a.pem'", "/a.pem"),
    ] {
        let cluster = parse_cluster(&format!("{site}{tls}"), "c").unwrap();
        assert_eq!(cluster.services[0].tls.as_ref().unwrap().certificate.to_string(), expected);
        assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    }
    let problems = printed(&parse_cluster(&site.replace("www.a.test", "*.example.org"), "c").unwrap_err());
    assert!(problems.contains("names") && problems.contains("dns-01"), "{problems}");
}

#[test]
fn authorities_are_printed_and_compared_without_their_secrets() {
    let authorities = "[[acme]]\ndirectory = 'https://ca.test/dir'\nemail = 'a@example.org'\nprofile = 'short'\n\
                       keys = ['rsa', 'ecdsa']\neab = { id = 'kid', key = 'cluster:eab' }\ndns = ['/bin/dns', 's3cret']\n\
                       tls.authorities = '/ca.crt'\n[[acme]]\nkeys = ['ecdsa', 'rsa']\n\
                       rfc2136 = { server = '10.0.0.53', key_name = 'Acme.', key = 'cluster:tsig', algorithm = 'hmac-sha512' }";
    let text = file("acme:*.example.org,2001:db8::1", authorities);
    let cluster = parse_cluster(&text, "c").map_err(|problems| printed(&problems)).unwrap();
    assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    assert_eq!(cluster.stored_secrets()["eab"], ["ca.test"]);
    assert!(cluster.stored_secrets().contains_key("tsig"));
    let changes: String = diff(&ClusterConfig::default(), &cluster).iter().map(ToString::to_string).collect();
    assert!(changes.contains("+ acme #1: directory https://ca.test/dir"), "{changes}");
    assert!(!changes.contains("s3cret") && !without_secrets(&text).contains("s3cret"), "{changes}");
}

#[test]
fn mistakes_are_refused_with_their_cause() {
    let many: Vec<String> = (0..=ACME_NAMES_MAX).map(|at| format!("n{at}.test")).collect();
    for (certificate, more, cause) in [
        ("acme", "", "acme:mail.example.org"),
        ("acme:", "", "not a host name"),
        ("acme:a.test b.test", "", "not a host name"),
        (&format!("acme:{}", many.join(",")), "", "25 is the limit"),
        ("acme:*.example.org", "", "dns-01"),
        ("acme:*.a.test", "[[acme]]\ndirectory = 'https://ca.test/'", "dns-01"),
        ("acme:1.2.3.4", "", "shortlived"),
        ("acme:a.test", "key = '/a.key'", "renewals"),
        ("acme:a.test", "[acme]", "[[acme]]"),
        ("acme:a.test", "[[acme]]\ndirectory = 'http://ca.test/'", "not an HTTPS URL"),
        ("acme:a.test", "[[acme]]\n[[acme]]", "already used"),
        ("acme:a.test", "[[acme]]\n[[acme]]\ndirectory = 'https://ca.test/'\nkeys = ['rsa']", "same `keys`"),
        ("acme:a.test", "[[acme]]\nemail = 'mailto:a@a.test'", "not an email address"),
        ("acme:a.test", "[[acme]]\neab = { id = 'kid', key = 's3cret' }", "never the key itself"),
        ("acme:a.test", "[[acme]]\ndns = 'acme-dns'", "dns = ["),
        ("acme:a.test", "[[acme]]\nrfc2136 = { server = '10.0.0.1', key = '/k' }", "`key_name` is missing"),
        (
            "acme:a.test",
            "[[acme]]\nrfc2136 = { server = '10.0.0.1', key_name = 'a', key = 's3cret' }",
            "never the key",
        ),
        ("acme:a.test", "[[acme]]\nrfc2136 = { secret = 's3cret' }", "known here: server"),
        (
            "acme:a.test",
            "[[acme]]\ndns = ['/a']\nrfc2136 = { server = '::1', key_name = 'a', key = '/k' }",
            "both set",
        ),
        (
            "acme:a.test",
            "[[hook]]\nname = 'h'\ncertificate = 'a.test'\nurl = 'https://a/'",
            "runs its command",
        ),
    ] {
        let problems = printed(&parse_cluster(&file(certificate, more), "c").unwrap_err());
        assert!(problems.contains(cause) && !problems.contains("s3cret"), "{certificate} {more}: {problems}");
    }
}

#[test]
fn local_names_are_ordered_from_private_authorities_only() {
    let all = "127.0.0.1,localhost,www.example.org";
    let (private, staging) =
        ("[[acme]]\ndirectory = 'https://ca.example.org/'\n", model::LETS_ENCRYPT_STAGING);
    for (names, authorities, ordered, local) in [
        ("*.localhost,::1", String::new(), "", "*.localhost,::1"),
        (all, String::new(), "www.example.org", "127.0.0.1,localhost"),
        (all, format!("[[acme]]\ndirectory = '{staging}'"), "www.example.org", "127.0.0.1,localhost"),
        ("a.lan", "[[acme]]\ndirectory = 'https://ACME.zerossl.com:443/v2/DV90'".to_owned(), "", "a.lan"),
        (all, private.to_owned(), all, ""),
        (all, format!("[[acme]]\n{private}"), all, ""),
        ("*.a.lan", format!("{private}[[acme]]\ndns = ['/bin/dns']"), "", "*.a.lan"),
    ] {
        let text = file(&format!("acme:{names}"), &authorities);
        let cluster = parse_cluster(&text, "c").map_err(|problems| printed(&problems)).unwrap();
        let found = [cluster.acme_certificates(), cluster.local_certificates()];
        assert_eq!(
            found.map(|it| it.into_keys().flatten().collect::<Vec<_>>().join(",")),
            [ordered, local],
            "{text}"
        );
        assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    }
}

#[test]
fn the_names_and_contacts_that_lets_encrypt_always_refuses_are_known() {
    let public = model::Authority { email: Some("a@Example.org".to_owned()), ..Default::default() };
    let private = model::Authority { directory: "https://ca.test/".to_owned(), ..public.clone() };
    for name in ["my_app.a.org", "-a.org", "ab--c.org", "1.2.3.400", "a.b.c.d.e.f.g.h.i.j.org", "1.2.3.4"] {
        assert!(public.objection(name).is_some() && private.objection(name).is_none(), "{name}");
    }
    for name in ["*.a.org", "xn--bcher-kva.org", "a-b.org", "*.b.c.d.e.f.g.h.i.j.org"] {
        assert_eq!(public.objection(name), None);
    }
    assert_eq!((public.contact(), private.contact()), (None, Some("a@Example.org")));
    let directories = [model::LETS_ENCRYPT, model::LETS_ENCRYPT_STAGING];
    assert_eq!(directories.map(model::Authority::is_staging), [false, true]);
}

#[test]
fn a_hook_can_deliver_only_a_certificate_that_is_ordered() {
    for (name, is_ordered) in [("Mail.example.org", true), ("*.example.org", true), ("example.org", false)] {
        let more =
            format!("[[acme]]\ndns = ['/a']\n[[hook]]\nname = 'h'\ncommand = ['/b']\ncertificate = '{name}'");
        let cluster = parse_cluster(&file("acme:*.example.org", &more), "c").unwrap();
        assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
        assert_eq!(printed(&reported(&cluster)).contains("the hook never runs"), !is_ordered, "{name}");
    }
}

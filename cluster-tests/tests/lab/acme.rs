//! The pair obtains and renews its certificates from Pebble and step-ca, whatever happens to its nodes meanwhile.

mod export;
mod updates;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, Pair, SECURE, SERVERS, VIP, front_address};
use cygnet_lab::pebble::{EXTERNAL_ACCOUNT, NAME_SERVER, NODE, ORDER_LIMIT, Pebble};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::{CygnetPair, STEADY};
use cygnet_lab::step_ca::StepCa;
use cygnet_lab::wait::{holds_for, until};
use openssl::asn1::Asn1Time;
use openssl::pkey::Id;
use openssl::ssl::SslVersion;
use openssl::x509::X509;
use serde_json::Value;

const LONG: Duration = Duration::from_secs(90 * 86_400);
/// Pebble reuses one authorization in a hundred even with reuse turned off, so a certificate has several names.
const NAMES: [&str; 3] = ["mail.test", "imap.test", "smtp.test"];
const NAME: &str = NAMES[0];

pub(crate) use export::with_exported_certificate;

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

fn start(lifetime: Duration, requires_external_account: bool) -> Result<(CygnetPair, Pebble)> {
    let pair = Pair::build()?;
    let pebble = Pebble::start(lifetime, requires_external_account)?;
    Ok((CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &settings())?, pebble))
}

fn settings() -> ClusterSettings {
    ClusterSettings { preempt: false, ..ClusterSettings::default() }
}

/// The virtual address alone.
fn vip() -> String {
    settings().text().split("[[service]]").next().unwrap_or_default().to_owned()
}

/// A service that listens on every address, so that both nodes can be tested at any time.
fn mail(port: u16, names: &str) -> String {
    format!(
        "[[service]]\nname = 'mail'\nlisten = ['0.0.0.0:{port}']\ntls.certificate = 'acme:{names}'\n\
         server = [{{ name = 's1', address = '{}' }}]\n",
        SERVERS[0].1
    )
}

/// Applies a change that removes the lab's usual service, and returns the output.
fn apply(all: &CygnetPair, text: &str) -> Result<String> {
    std::fs::write(file("acme.toml"), format!("{}{text}", vip()))?;
    let path = file("acme.toml").display().to_string();
    let output = all.node("lb2")?.command(&["config", "apply", &path, "--yes", "--force"])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits for a valid certificate that is not the `former` one.
fn next_certificate(pebble: &Pebble, at: SocketAddr, name: &str, former: Option<&X509>) -> Result<X509> {
    until(ORDER_LIMIT, &format!("a new certificate for {name} at {at}"), || {
        // Handshakes without a pause would take the processor from the nodes and from Pebble.
        std::thread::sleep(Duration::from_millis(100));
        Ok(pebble.verified(at, name).ok().filter(|shown| Some(shown) != former))
    })
}

fn both_present(pebble: &Pebble, port: u16, name: &str, certificate: &X509) -> Result<()> {
    BALANCERS.into_iter().try_for_each(|node| {
        until(LIMIT, &format!("{node} to present the certificate"), || {
            let shown = pebble.verified(SocketAddr::new(front_address(node), port), name);
            Ok(shown.is_ok_and(|shown| shown == *certificate).then_some(()))
        })
    })
}

fn is_ok(all: &CygnetPair) -> Result<()> {
    all.nodes
        .iter()
        .try_for_each(|node| node.wait_status(LIMIT, "OK", |status| status.verdict == "OK").map(drop))
}

fn seconds_left(certificate: &X509) -> Result<i32> {
    Ok(Asn1Time::days_from_now(0)?.diff(certificate.not_after())?.secs)
}

#[test]
fn two_sites_of_six_lines_get_their_certificates_and_renew_them_although_a_third_gets_none() -> Result<()> {
    enter::lab(|| {
        let (all, pebble) = start(Duration::from_secs(30), false)?;
        let site = |name: &str| format!("[[site]]\nnames = ['{name}']\nservers = ['{}']\n", SERVERS[0].1);
        pebble.point("elsewhere.test", Some("192.0.2.10"))?;
        let sites = ["elsewhere.test", "www.test", "shop.test"].map(site).concat();
        let output = apply(&all, &(sites + &pebble.table()))?;
        ensure!(
            output.contains("ordered from 192.0.2.9:14000") && output.contains("terms of service: data:"),
            "{output}"
        );
        let first = |name| Ok((name, next_certificate(&pebble, SECURE, name, None)?));
        let first: Vec<_> = ["www.test", "shop.test"].into_iter().map(first).collect::<Result<_>>()?;
        for (name, first) in &first {
            next_certificate(&pebble, SECURE, name, Some(first))?;
        }
        let status = all.node("lb2")?.get("/v1/status")?;
        let conditions = status["conditions"].as_array().context("no conditions")?;
        let conditions: Vec<_> =
            conditions.iter().map(|it| format!("{} {}", it["kind"], it["subject"])).collect();
        ensure!(conditions == [r#""renewal-failed" "service elsewhere.test""#], "{conditions:?}");
        all.holder_is("lb1")?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        all.holder_is("lb2")?;
        first.iter().try_for_each(|(name, _)| pebble.verified(SECURE, name).map(drop))
    })
}

#[test]
fn each_renewal_yields_one_certificate_although_its_node_is_killed_at_each_step_in_turn() -> Result<()> {
    enter::lab(|| {
        let (mut all, pebble) = start(LONG, false)?;
        // Pebble validates after it has responded, and may then meet the killed holder. http-01 is the next challenge.
        let web = format!(
            "[[service]]\nname = 'web'\nlisten = ['{VIP}:80']\nhttp = {{}}\nservers = ['{}']\n",
            SERVERS[0].1
        );
        apply(&all, &(mail(443, &NAMES.join(",")) + &web + &pebble.table()))?;
        let mut certificate = next_certificate(&pebble, SECURE, NAME, None)?;
        for (round, path) in (2..).zip(["/order-plz", "/my-order/", "/chalZ/", "/finalize-order/", "/certZ/"])
        {
            let holder = all.pair.lab.one_holder(VIP, STEADY, LIMIT)?;
            pebble.withhold(path, || all.node(&holder)?.json(&["certificate", "renew", "mail"]).map(drop))?;
            all.node_mut(&holder)?.kill()?;
            certificate = next_certificate(&pebble, SECURE, NAME, Some(&certificate)).context(path)?;
            all.restart(&holder)?;
            both_present(&pebble, 443, NAME, &certificate).context(path)?;
            is_ok(&all)?;
            ensure!(pebble.issued() == round, "{} certificates after the kill at {path}", pebble.issued());
        }
        Ok(())
    })
}

#[test]
fn the_survivor_of_a_pair_renews_and_keeps_the_certificate_until_the_other_node_is_back() -> Result<()> {
    enter::once(|| {
        let (mut all, pebble) = start(Duration::from_secs(24), false)?;
        apply(&all, &(mail(443, NAME) + &pebble.table()))?;
        let first = next_certificate(&pebble, SECURE, NAME, None)?;
        both_present(&pebble, 443, NAME, &first)?;
        all.node_mut("lb1")?.kill()?;
        let second = next_certificate(&pebble, SECURE, NAME, Some(&first))?;
        ensure!(seconds_left(&first)? <= 4, "renewed before a sixth of the lifetime was left");
        let saved = until(LIMIT, "the certificate on disk", || {
            let saved = std::fs::read_to_string(file("state-lb2/acme.json"))?;
            Ok((saved.contains("BEGIN CERTIFICATE") && saved.contains(r#""order":null"#)).then_some(saved))
        })?;
        ensure!(!saved.contains("PRIVATE KEY"), "the key is not encrypted");

        all.node_mut("lb2")?.kill()?;
        all.restart("lb2")?;
        ensure!(next_certificate(&pebble, SECURE, NAME, None)? == second, "lost at the restart");
        all.restart("lb1")?;
        both_present(&pebble, 443, NAME, &second)?;
        ensure!(pebble.issued() == 2, "{} certificates", pebble.issued());
        Ok(())
    })
}

#[test]
fn a_failing_renewal_gives_one_alert_and_one_all_clear_across_a_move() -> Result<()> {
    enter::lab(|| {
        let (all, pebble) = start(LONG, false)?;
        let script = format!("echo $CYGNET_EVENT_KIND $CYGNET_EVENT_SUBJECT >> {}", file("pager").display());
        let pager = format!(
            "[[hook]]\nname = 'pager'\nevents = ['alert']\ncommand = ['/bin/sh', '-c', {script:?}]\n"
        );
        // Only http-01 can succeed, and it has to pass an access list.
        let web = format!(
            "[[acl]]\nname = 'office'\nentries = ['permit 10.9.0.0/16']\n\
             [[service]]\nname = 'web'\nlisten = ['{VIP}:80']\nclients = 'office'\nhttp = {{}}\n\
             server = [{{ name = 's1', address = '{}' }}]\n",
            SERVERS[0].1
        );
        apply(&all, &(mail(993, &NAMES.join(",")) + &web + &pager + &pebble.table()))?;
        let at = SocketAddr::new(VIP, 993);
        let first = next_certificate(&pebble, at, NAME, None)?;
        let pages = || std::fs::read_to_string(file("pager")).unwrap_or_default();
        let paged = |lines: &str| {
            until(ORDER_LIMIT, lines, || Ok((pages() == lines).then_some(()))).with_context(pages)
        };

        NAMES.iter().try_for_each(|name| pebble.point(name, Some("192.0.2.10")))?;
        all.node("lb2")?.json(&["certificate", "renew", NAME])?;
        let alert = "renewal-failed service mail\n";
        paged(alert)?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        let listed = |node: &str| {
            Ok::<Value, anyhow::Error>(all.node(node)?.get("/v1/certificates")?["acme"][0].clone())
        };
        holds_for(Duration::from_secs(2), "the back-off outlasts the move", || {
            let listed = listed("lb2")?;
            Ok(listed["failed_attempts"] == 1 && listed["next_attempt_in_s"].as_i64() > Some(0))
        })?;
        for command in [&["status"][..], &["certificate", "list"]] {
            let shown = String::from_utf8(all.node("lb1")?.command(command)?.stdout)?;
            ensure!(shown.contains("http-01") && shown.contains("connection refused"), "{shown}");
        }
        ensure!(pebble.verified(at, NAME)? == first);

        NAMES.iter().try_for_each(|name| pebble.point(name, None))?;
        all.node("lb2")?.json(&["certificate", "renew", NAME])?;
        next_certificate(&pebble, at, NAME, Some(&first))?;
        paged(&format!("{alert}renewal-failed-cleared service mail\n"))
    })
}

#[test]
fn a_wildcard_and_an_address_get_both_key_types_with_an_external_account_and_survive_an_upgrade() -> Result<()>
{
    enter::lab(|| {
        let (all, pebble) = start(LONG, true)?;
        std::fs::write(file("eab"), format!("{}\r\n", EXTERNAL_ACCOUNT.1))?;
        all.node("lb1")?.json(&["password", "add", "eab", "--file", &file("eab").display().to_string()])?;
        let script = format!(
            r#"echo "$1 $2" >> {calls}
            case $1 in add) path=set-txt ;; *) path=clear-txt ;; esac
            curl -sf --noproxy '*' -d "{{\"host\": \"$2.\", \"value\": \"$3\"}}" {NAME_SERVER}/$path"#,
            calls = file("dns-calls").display()
        );
        std::fs::write(file("dns.sh"), script)?;
        let keys = format!(
            "keys = ['ecdsa', 'rsa']\nemail = 'a@example.org'\neab = {{ id = '{}', key = 'cluster:eab' }}\ndns = ['/bin/sh', '{}']\n",
            EXTERNAL_ACCOUNT.0,
            file("dns.sh").display()
        );
        apply(&all, &(mail(443, &format!("*.shop.test,shop.test,{VIP}")) + &pebble.table() + &keys))?;
        let ecdsa = next_certificate(&pebble, SECURE, "www.shop.test", None)?;
        ensure!(ecdsa.public_key()?.id() == Id::EC && pebble.verified(SECURE, &VIP.to_string())? == ecdsa);
        let rsa = until(ORDER_LIMIT, "the certificate for a client without ECDSA", || {
            let shown = pebble.verified_with(SECURE, "shop.test", |client| {
                client.set_max_proto_version(Some(SslVersion::TLS1_2))?;
                Ok(client.set_cipher_list("ECDHE-RSA-AES128-GCM-SHA256")?)
            });
            Ok(shown.ok())
        })?;
        ensure!(rsa.public_key()?.id() == Id::RSA);
        until(LIMIT, "the removal of all records", || {
            let calls = std::fs::read_to_string(file("dns-calls"))?;
            let count = |verb: &str| calls.matches(&format!("{verb} _acme-challenge.shop.test\n")).count();
            Ok((count("add") >= 2 && count("add") == count("remove")).then_some(()))
        })?;

        std::thread::scope(|scope| {
            let upgrade = scope.spawn(|| all.node("lb1")?.json(&["upgrade"]));
            until(LIMIT, "the upgrade", || {
                let is_done = upgrade.is_finished();
                ensure!(pebble.verified(SECURE, "shop.test")? == ecdsa);
                Ok(is_done.then_some(()))
            })?;
            upgrade.join().ok().context("the upgrade has panicked")?
        })?;
        both_present(&pebble, 443, "shop.test", &ecdsa)?;
        ensure!(pebble.issued() == 2, "{} certificates", pebble.issued());
        Ok(())
    })
}

#[test]
fn an_order_after_ari_names_the_former_certificate_and_is_repeated_without_it_if_refused() -> Result<()> {
    enter::lab(|| {
        let (all, pebble) = start(Duration::from_secs(40), false)?;
        pebble.offer_ari();
        apply(&all, &(mail(443, NAME) + &pebble.table()))?;
        let first = next_certificate(&pebble, SECURE, NAME, None)?;
        // Pebble does not confirm `replaces`.
        next_certificate(&pebble, SECURE, NAME, Some(&first))?;
        let key =
            openssl::base64::encode_block(first.authority_key_id().context("no key identifier")?.as_slice());
        let key = key.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let replaced = pebble.replaced();
        ensure!(matches!(&replaced[..], [id] if id.starts_with(&format!("{key}."))), "{replaced:?}");
        Ok(())
    })
}

#[test]
fn step_ca_issues_by_the_second_challenge_and_for_the_names_that_it_can_validate() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let authority =
            StepCa::start(&[("www.test", VIP), ("shop.test", VIP), ("gone.test", "192.0.2.10".parse()?)])?;
        let all = CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &settings())?;
        let site = |names: &str| {
            format!("[[site]]\nnames = [{names}]\nlisten = ['{VIP}:443']\nrule = [{{ respond = 200 }}]\n")
        };
        let trusted = |name: &str| {
            until(ORDER_LIMIT, &format!("a certificate for {name}"), || {
                std::thread::sleep(Duration::from_millis(200));
                Ok(authority.is_trusted(name)?.then_some(()))
            })
        };
        apply(&all, &(site("'www.test'") + &authority.table()))?;
        trusted("www.test")?;
        is_ok(&all)?;

        // step-ca leaves an order pending if it cannot connect.
        let rule = ["rule", "add", "ipproto", "tcp", "dport", "443", "prohibit"];
        ensure!(in_node(NODE, "ip").args(rule).status()?.success());
        apply(&all, &(site("'www.test', 'shop.test', 'gone.test'") + &authority.table()))?;
        ensure!(authority.is_trusted("www.test")?, "the site has lost its certificate");
        trusted("shop.test")?;
        let shown = until(LIMIT, "the verdict DOWN", || {
            let shown = String::from_utf8(all.node("lb2")?.command(&["status", "-o", "wide"])?.stdout)?;
            Ok(shown.starts_with("DOWN").then_some(shown))
        })?;
        ensure!(shown.contains("gone.test: The server could not connect"), "{shown}");
        all.holder_is("lb1")
    })
}

//! A hook delivers a certificate with its key.

use openssl::pkey::PKey;

use super::*;

/// A pair that may export the certificate for [`NAME`].
fn start_permitted() -> Result<(CygnetPair, Pebble)> {
    let pair = Pair::build()?;
    let pebble = Pebble::start(LONG, false)?;
    let top = format!("export_certificates = ['{NAME}']\n");
    let nodes = NodeSettings::encrypted_pair().map(|node| NodeSettings { top: top.clone(), ..node });
    Ok((CygnetPair::start_on(pair, &nodes, &settings())?, pebble))
}

fn with_hook(pebble: &Pebble, name: &str, script: &str) -> String {
    let hook = format!(
        "[[hook]]\nname = 'deliver'\ncertificate = '{name}'\ncommand = ['/bin/sh', '-c', {script:?}]\n"
    );
    mail(443, &NAMES.join(",")) + &hook + &pebble.table()
}

/// Runs `script` as the hook, and `verify` with the first certificate and with its renewal.
pub(crate) fn with_exported_certificate(
    script: &str,
    mut verify: impl FnMut(&X509) -> Result<()>,
) -> Result<()> {
    let (all, pebble) = start_permitted()?;
    apply(&all, &(with_hook(&pebble, NAME, script) + "keys = ['ecdsa', 'rsa']\n"))?;
    let first = next_certificate(&pebble, SECURE, NAME, None)?;
    verify(&first)?;
    until(ORDER_LIMIT, "both key types", || Ok((pebble.issued() == 2).then_some(())))?;
    until(ORDER_LIMIT, "the renewal", || {
        all.node("lb2")?.json(&["certificate", "renew", NAME])?;
        std::thread::sleep(Duration::from_secs(2));
        Ok((pebble.issued() > 2).then_some(()))
    })?;
    verify(&next_certificate(&pebble, SECURE, NAME, Some(&first))?)
}

fn deliveries() -> Vec<String> {
    let all = std::fs::read_to_string(file("delivered")).unwrap_or_default();
    all.split_inclusive("END\n").filter(|it| it.ends_with("END\n")).map(str::to_owned).collect()
}

/// Waits for the delivery with this number, which must have the certificate and its key.
fn expect_delivery(number: usize, certificate: &X509) -> Result<String> {
    let pem = until(ORDER_LIMIT, "the delivery", || Ok(deliveries().get(number - 1).cloned()))?;
    let key = PKey::private_key_from_pem(pem.as_bytes())?;
    let chain = X509::stack_from_pem(pem.as_bytes())?;
    ensure!(
        pem.starts_with("-----BEGIN PRIVATE KEY") && chain.len() > 1,
        "the key must precede the whole chain"
    );
    ensure!(chain[0] == *certificate && certificate.public_key()?.public_eq(&key), "another certificate");
    Ok(pem)
}

#[test]
fn a_hook_gets_each_certificate_once_and_its_key_appears_nowhere_else() -> Result<()> {
    enter::lab(|| {
        let (mut all, pebble) = start_permitted()?;
        // The script prints its input in every way, and fails while the file `down` exists.
        let script = format!(
            "pem=$(cat); echo \"$pem\"; echo \"$pem\" | od -An -tx1 | sed 's/^/octets/' >&2; env > {env}
            test ! -e {down} && printf '%s\\nEND\\n' \"$pem\" >> {delivered}",
            env = file("environment").display(),
            down = file("down").display(),
            delivered = file("delivered").display(),
        );
        let refusal =
            apply(&all, &with_hook(&pebble, NAMES[1], &script)).err().context("the export is permitted")?;
        ensure!(refusal.to_string().contains("export_certificates = [\"imap.test\"]"), "{refusal}");

        apply(&all, &(mail(443, &NAMES.join(",")) + &pebble.table()))?;
        let first = next_certificate(&pebble, SECURE, NAME, None)?;
        apply(&all, &with_hook(&pebble, NAME, &script))?;
        expect_delivery(1, &first)?;

        std::fs::write(file("down"), "")?;
        all.node("lb2")?.json(&["certificate", "renew", NAME])?;
        let second = next_certificate(&pebble, SECURE, NAME, Some(&first))?;
        let output = |all: &CygnetPair, node: &str, command: &[&str]| {
            let output = all.node(node)?.command(command)?;
            Ok::<_, anyhow::Error>(String::from_utf8([output.stdout, output.stderr].concat())?)
        };
        let mut shown = until(ORDER_LIMIT, "the failure in the status", || {
            Ok(Some(output(&all, "lb2", &["status"])?).filter(|status| status.contains("dropped")))
        })?;
        shown += &output(&all, "lb1", &["hook", "test", "deliver"])?;
        // The other node takes the delivery over.
        all.node_mut("lb1")?.kill()?;
        std::fs::remove_file(file("down"))?;
        let pem = expect_delivery(2, &second)?;

        shown += &output(&all, "lb2", &["events", "--cluster"])?;
        shown += &std::fs::read_to_string(file("environment"))?;
        shown += &std::fs::read_to_string(file("state-lb2/hooks"))?;
        shown.extend(all.nodes.iter().map(|node| node.process.log()));
        ensure!(!pem.lines().skip(1).take(2).any(|line| shown.contains(line)), "{shown}");
        ensure!(!shown.contains("octets"), "{shown}");
        all.restart("lb1")?;
        is_ok(&all)?;
        ensure!(deliveries().len() == 2, "{} deliveries", deliveries().len());
        Ok(())
    })
}

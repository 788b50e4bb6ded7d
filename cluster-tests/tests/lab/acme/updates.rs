//! dns-01 with dynamic updates to BIND, whose secondary is the one that the authority queries.

use cygnet_lab::command::Signal;
use cygnet_lab::process::Process;

use super::*;

const PRIMARY: (&str, &str) = ("client", "192.0.2.10");
const SECONDARY: (&str, &str) = (NODE, cygnet_lab::pebble::HOST);
const SECRET: &str = "bGFiLW9ubHkga2V5IGZvciB1cGRhdGVzIG9mIHRoZSBsYWI=";

fn dig((node, address): (&str, &str), name: &str, kind: &str) -> Result<String> {
    let output =
        in_node(node, "dig").args(["+short", "+time=1", &format!("@{address}"), name, kind]).output()?;
    Ok(if output.status.success() { String::from_utf8(output.stdout)? } else { String::new() })
}

/// Starts BIND with the zone `own.test`, and with further statements.
fn named(at: (&str, &str), statements: &str) -> Result<Process> {
    let folder = file(&format!("named-{}", at.0));
    std::fs::create_dir_all(&folder)?;
    let zone =
        format!("$TTL 1\n@ SOA ns.own.test. root 1 1 1 3600 1\n@ NS ns.own.test.\n@ A {VIP}\n* A {VIP}\n");
    std::fs::write(
        folder.join("own"),
        format!("{zone}ns A {}\n_acme-challenge.alias CNAME own.test.\n", SECONDARY.1),
    )?;
    std::fs::write(folder.join("plain"), zone)?;
    let text = format!(
        "options {{ directory {folder:?}; pid-file none; session-keyfile none; listen-on {{ any; }}; listen-on-v6 {{ none; }};
            recursion no; dnssec-validation no; notify-delay 0; allow-transfer {{ any; }}; }};
        controls {{ }};
        key acme {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};
        {statements}"
    );
    std::fs::write(folder.join("named.conf"), text)?;
    let mut command = in_node(at.0, "named");
    command.args(["-g", "-n", "1", "-c"]).arg(folder.join("named.conf"));
    let process = Process::start(&format!("named-{}", at.0), command)?;
    until(ORDER_LIMIT, "the zone", || Ok((!dig(at, "own.test", "SOA")?.is_empty()).then_some(())))
        .with_context(|| process.log())?;
    Ok(process)
}

/// A primary that permits the key only the records of challenges, and its secondary, which also has a customer's zone.
fn start_with_name_servers() -> Result<(CygnetPair, Pebble, [Process; 2])> {
    let pair = Pair::build()?;
    let grants =
        ["", ".alias"].map(|below| format!("grant acme name _acme-challenge{below}.own.test. TXT;")).concat();
    let own = format!("zone own.test {{ type primary; file \"own\"; update-policy {{ {grants} }}; }};");
    let primary = named(PRIMARY, &own)?;
    let secondary = named(
        SECONDARY,
        &format!(
            "zone own.test {{ type secondary; primaries {{ {}; }}; min-refresh-time 1; }};
            zone customer.test {{ type primary; file \"plain\"; }};",
            PRIMARY.1
        ),
    )?;
    let pebble = Pebble::start_with(&format!("{}:53", SECONDARY.1), LONG, false)?;
    let all = CygnetPair::start_on(pair, &NodeSettings::encrypted_pair(), &settings())?;
    Ok((all, pebble, [primary, secondary]))
}

fn store_key(all: &CygnetPair, name: &str, secret: &str) -> Result<()> {
    std::fs::write(file(name), format!("{secret}\n"))?;
    all.node("lb1")?.json(&["password", "add", name, "--file", &file(name).display().to_string()]).map(drop)
}

fn with_updates(pebble: &Pebble, names: &str, keys: &str) -> String {
    format!("{}{}rfc2136 = {{ server = '{}', {keys} }}\n", mail(443, names), pebble.table(), PRIMARY.1)
}

#[test]
fn a_wildcard_gets_its_records_through_bind_and_a_customer_beside_it_another_challenge() -> Result<()> {
    enter::lab(|| {
        let (all, pebble, [_primary, secondary]) = start_with_name_servers()?;
        store_key(&all, "tsig", SECRET)?;
        let records =
            || Ok::<_, anyhow::Error>(dig(PRIMARY, "_acme-challenge.own.test", "TXT")?.lines().count());
        secondary.signal(Signal::Stop)?;
        let names = "*.own.test,own.test,shop.customer.test";
        apply(&all, &with_updates(&pebble, names, "key_name = 'acme', key = 'cluster:tsig'"))?;
        until(ORDER_LIMIT, "the first record", || Ok((records()? > 0).then_some(())))?;
        holds_for(Duration::from_secs(2), "the wait for the secondary", || Ok(records()? == 1))?;
        secondary.signal(Signal::Continue)?;

        let first = next_certificate(&pebble, SECURE, "www.own.test", None)?;
        ensure!(pebble.verified(SECURE, "shop.customer.test")? == first);
        all.node("lb1")?.json(&["certificate", "renew", "mail"])?;
        next_certificate(&pebble, SECURE, "own.test", Some(&first))?;
        until(LIMIT, "the removal of the records", || Ok((records()? == 0).then_some(())))?;
        let events = String::from_utf8(all.node("lb1")?.command(&["events"])?.stdout)?;
        ensure!(
            events.matches("has failed").count() == 1 && events.contains("it has no zone with that name"),
            "{events}"
        );
        ensure!(!events.contains("were not removed") && !events.contains(SECRET), "{events}");
        is_ok(&all)
    })
}

#[test]
fn a_failed_update_names_its_cause() -> Result<()> {
    enter::lab(|| {
        let (all, pebble, _name_servers) = start_with_name_servers()?;
        store_key(&all, "tsig", SECRET)?;
        store_key(&all, "wrong", &SECRET.replace('G', "H"))?;
        let right = "key_name = 'acme', key = 'cluster:tsig'";
        for (name, keys, cause) in [
            ("*.own.test", "key_name = 'other', key = 'cluster:tsig'", "BADKEY"),
            ("*.own.test", "key_name = 'acme', key = 'cluster:wrong'", "BADSIG"),
            ("*.sub.own.test", right, "does not permit the key"),
            ("*.alias.own.test", right, "CNAME"),
        ] {
            apply(&all, &with_updates(&pebble, name, keys))?;
            until(ORDER_LIMIT, cause, || {
                std::thread::sleep(Duration::from_millis(200));
                let listed = all.node("lb1")?.get("/v1/certificates")?;
                Ok(listed["acme"][0]["error"]
                    .as_str()
                    .is_some_and(|error| error.contains(cause))
                    .then_some(()))
            })?;
        }
        Ok(())
    })
}

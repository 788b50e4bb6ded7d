//! The dashboard in a real browser: faults show within two seconds, untrusted text is escaped, and nothing external is loaded.
//! `make page-check` installs Chromium and runs the test.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cygnet_lab::browser::{self, Browser};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;
use cygnet_lab::pair::SERVERS;
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, api};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait;
use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::x509::{X509, X509Name};

/// The page shows a fault within this time.
const SOON: Duration = Duration::from_secs(2);
/// The validity of the certificate: longer than the test takes until it waits for the expiry.
const GOOD_FOR: Duration = Duration::from_secs(25);
/// A folder for pictures of the page.
const PICTURES: &str = "CYGNET_PICTURES";
const MARKUP: &str = "<img src=x onerror=alert(1)>";

/// Leads a port to a socket, as `ssh -L` does.
fn lead_to(socket: PathBuf) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(node) = UnixStream::connect(&socket) else { continue };
            thread::spawn(move || pass(&client, &node));
        }
    });
    Ok(address)
}

/// Relays between the two streams until one ends. Errors count as the end of a connection.
fn pass(client: &TcpStream, node: &UnixStream) {
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut &*client, &mut &*node);
            let _ = node.shutdown(Shutdown::Write);
        });
        let _ = io::copy(&mut &*node, &mut &*client);
        let _ = client.shutdown(Shutdown::Both);
    });
}

/// A certificate with its key that ends at this time, as a PEM file.
fn certificate(ends: i64) -> Result<PathBuf> {
    let key = PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?)?)?;
    let mut name = X509Name::builder()?;
    name.append_entry_by_text("CN", "shop.test")?;
    let name = name.build();
    let mut builder = X509::builder()?;
    builder.set_version(2)?;
    builder.set_subject_name(&name)?;
    builder.set_issuer_name(&name)?;
    builder.set_pubkey(&key)?;
    builder.set_not_before(&*Asn1Time::from_unix(ends - 86_400)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(ends)?)?;
    builder.sign(&key, MessageDigest::sha256())?;
    let file = Path::new(enter::FILES).join("shop.pem");
    std::fs::write(&file, [builder.build().to_pem()?, key.private_key_to_pem_pkcs8()?].concat())?;
    Ok(file)
}

fn cluster(certificate: &Path) -> String {
    let (name, server) = SERVERS[0];
    let check = "[service.check]\ntype = \"tcp\"\ninterval = \"200ms\"\nfall = 2\n";
    format!(
        "{}{check}[[service]]\nname = \"shop\"\nlisten = [\"0.0.0.0:8443\"]\n[service.tls]\ncertificate = {certificate:?}\n\
         [[service.server]]\nname = \"{name}\"\naddress = \"{server}\"\n",
        ClusterSettings::default().text(),
    )
}

/// Waits until the page shows `words`, and prints the time since `since`.
fn says(browser: &mut Browser, words: &str, since: Instant) -> Result<()> {
    let seen = wait::until(LIMIT, &format!("{words:?} on the page"), || {
        let text = browser.value("document.body.innerText")?;
        Ok(text.as_str().is_some_and(|text| text.contains(words)).then(|| since.elapsed()))
    });
    let seen = seen.with_context(|| format!("{:?}", browser.value("document.body.innerText")))?;
    figure(&format!("page: {words}"), &format!("{} ms", seen.as_millis()));
    ensure!(seen <= SOON, "{words:?} is on the page after {} ms only", seen.as_millis());
    Ok(())
}

/// Saves screenshots, if they were requested.
fn pictures(browser: &mut Browser) -> Result<()> {
    let folder = std::env::var_os(PICTURES).filter(|folder| !folder.is_empty());
    for (width, dark) in [(360, false), (360, true), (1400, false), (1400, true)] {
        browser.look(width, dark)?;
        let is_too_wide = browser.value("document.documentElement.scrollWidth > innerWidth")?;
        ensure!(is_too_wide == false, "the page is wider than {width} pixels");
        if let Some(folder) = &folder {
            // Drawn anew at the new size.
            browser.value("new Promise((done) => setTimeout(done, 300))")?;
            let name = format!("{width}-{}.png", if dark { "dark" } else { "light" });
            std::fs::write(Path::new(folder).join(name), browser.picture()?)?;
        }
    }
    Ok(())
}

/// Puts markup into every name that the page shows. A node refuses such names, so they are injected into its responses.
fn markup_stays_text(browser: &mut Browser) -> Result<()> {
    let shown = browser.value(&format!(
        "(async () => {{
            const evil = {MARKUP:?};
            const [status, all, load] = await Promise.all(['v1/status', 'v1/servers', 'v1/load'].map(ask));
            for (const one of [...status.services, ...status.vips, ...status.members]) one.name = evil;
            status.reasons.push({{ verdict: 'DOWN', what: evil, remedy: evil }});
            for (const server of all.servers) Object.assign(server, {{ name: evil, service: evil }});
            load.services = [evil];
            show(status); showServers(all); showLoad(load);
            const count = document.body.innerHTML.split('&lt;img').length - 1;
            return [document.querySelectorAll('img').length, count];
        }})()"
    ))?;
    ensure!(shown[0] == 0 && shown[1].as_u64() > Some(8), "{shown}");
    Ok(())
}

#[test]
#[ignore = "make page-check"]
fn the_dashboard_shows_a_fault_within_two_seconds_and_loads_nothing_external() -> Result<()> {
    let program = browser::program()
        .with_context(|| format!("Chromium is not installed, and {} is not set", browser::PROGRAM))?;
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let ends = (SystemTime::now() + GOOD_FOR).duration_since(UNIX_EPOCH)?.as_secs();
        let good = Instant::now() + GOOD_FOR;
        all.node("lb1")?.apply(&cluster(&certificate(ends.try_into()?)?))?;
        let address = lead_to(api("lb1"))?;
        let profile = Path::new(enter::FILES).join("browser");
        std::fs::create_dir(&profile)?;
        let mut browser = Browser::start(&program, &profile, &format!("http://{address}/"))?;
        wait::until(LIMIT, "the page to show the pair", || {
            let nodes = browser.value("document.querySelectorAll('#nodes tbody tr').length")?;
            Ok((nodes == 2).then_some(()))
        })?;
        // Generate traffic for the graphs.
        all.measure(&mut [])?;
        markup_stays_text(&mut browser)?;

        let (server, then) = (SERVERS[1].0, Instant::now());
        all.pair.backends[1].process.kill()?;
        says(&mut browser, &format!("service web: server {server} is down"), then)?;
        let then = Instant::now();
        all.node_mut("lb2")?.kill()?;
        says(&mut browser, "was standby", then)?;
        thread::sleep(good.saturating_duration_since(Instant::now()));
        says(&mut browser, "has ended: it is refused", good)?;

        pictures(&mut browser)?;
        let elsewhere: Vec<String> = browser
            .requested_urls()?
            .into_iter()
            .filter(|url| !url.starts_with(&format!("http://{address}/")))
            .collect();
        ensure!(
            elsewhere.iter().all(|url| url.starts_with("data:") || url == "about:blank"),
            "{elsewhere:?}"
        );
        let errors = browser.errors()?;
        ensure!(errors.is_empty(), "{errors:#?}");
        Ok(())
    })
}

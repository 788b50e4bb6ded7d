//! Removes, empties or forbids each file, directory and service that a configuration can name, under traffic.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, wait};
use openssl::ssl::{SslAcceptor, SslConnector, SslFiletype, SslMethod, SslVerifyMode};

/// The promise: clients that fail for this long are in the verdict.
const REPORTED_WITHIN: Duration = Duration::from_secs(15);
/// Makes the client a regular, whose refusals count.
const SERVED_FOR: Duration = Duration::from_secs(63);
/// Leaves the node time to reload its files.
const OBSERVED_FOR: Duration = Duration::from_secs(35);
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// A key, the fixture that it names, and the lines of a service. `THING` is the path of the service's own copy of the fixture,
/// and `OTHER` is a service whose server is that copy. `GOOD` is the directory of the originals.
#[rustfmt::skip]
const ROWS: &[(&str, &str, &str)] = &[
    ("service.check.password", "secret", "check = { type = 'http', interval = '1s', user = 'u', password = 'THING' }"),
    ("service.http.pages", "site/index.html", "http.pages = { 503 = 'THING' }"),
    ("service.http.basic_auth", "users", "http.basic_auth = 'THING'"),
    ("service.http.auth", SOCKET, "http.auth = { service = 'OTHER', path = '/' }"),
    ("service.http.trusted_proxies", "clients", "http.trusted_proxies = ['file:THING']"),
    ("service.log", "secret", "log = 'THING'"),
    ("service.policy.allow_clients", "clients", "policy = [{ allow_clients = ['file:THING'] }]"),
    ("service.policy.basic_auth", "users", "policy = [{ basic_auth = 'THING' }]"),
    ("service.policy.auth", SOCKET, "policy = [{ auth = { service = 'OTHER', path = '/' } }]"),
    ("service.route.service", SOCKET, "route = [{ names = ['shop.test'], service = 'OTHER' }]"),
    ("service.rule.host", "hosts", "rule = [{ unless = { host = ['file:THING'] }, respond = 403 }]"),
    ("service.rule.path", "paths", "rule = [{ unless = { path = ['file:THING'] }, respond = 403 }]"),
    ("service.rule.path_is", "paths", "rule = [{ unless = { path_is = ['file:THING'] }, respond = 403 }]"),
    ("service.rule.path_ends", "paths", "rule = [{ unless = { path_ends = ['file:THING'] }, respond = 403 }]"),
    ("service.rule.clients", "clients", "rule = [{ unless = { clients = ['file:THING'] }, respond = 403 }]"),
    ("service.rule.service", SOCKET, "rule = [{ path = ['/page.html'], service = 'OTHER' }]"),
    ("service.rule.files", "site", "rule = [{ files = 'THING' }]"),
    ("service.rule.fallback", "site/index.html", "rule = [{ files = 'FOLDER', fallback = '/index.html' }]"),
    ("service.rule.file", "site/index.html", "rule = [{ respond = 200, file = 'THING' }]"),
    ("service.server.address", SOCKET, "server = [{ name = 's', address = 'unix:THING' }]"),
    ("service.server.tls.authorities", "ca.crt", "server = [{ SECURE, tls.authorities = 'THING' }]"),
    ("service.server.tls.revocations", "ca.crl", "server = [{ SECURE, tls.authorities = 'GOOD/ca.crt', tls.revocations = 'THING' }]"),
    ("service.server.tls.certificate", "shop.pem", "server = [{ SECURE, tls.authorities = 'GOOD/ca.crt', tls.certificate = 'THING' }]"),
    ("service.tls.certificate", "shop.pem", "tls = { certificate = 'THING' }"),
    ("service.tls.key", "shop.key", "tls = { certificate = 'GOOD/shop.crt', key = 'THING' }"),
    ("service.tls.chain", "ca.crt", "tls = { certificate = 'GOOD/shop.pem', chain = 'THING' }"),
    ("service.tls.names", "names", "tls = { certificate = 'GOOD/shop.pem', names = 'THING' }"),
    ("service.tls.ocsp", "shop.ocsp", "tls = { certificate = 'GOOD/shop.pem', chain = 'GOOD/ca.crt', ocsp = 'THING' }"),
    ("service.tls.client_authorities", "ca.crt", "tls = { MUTUAL, client_authorities = 'THING' }"),
    ("service.tls.client_authorities_directory", "hashed", "tls = { MUTUAL, client_authorities_directory = 'THING' }"),
    ("service.tls.client_revocations", "ca.crl", "tls = { MUTUAL, client_authorities = 'GOOD/ca.crt', client_revocations = 'THING' }"),
];

/// The keys that have no row, and why.
const EXEMPT: &[(&str, &str)] = &[
    ("acme.dns", "only renewals use it"),
    ("acme.eab", "only the registration uses it"),
    ("acme.rfc2136", "only renewals use it"),
    ("api", "only commands use it"),
    ("countries", "a node key; the tests of countries replace and remove the file"),
    ("hook.command", "only events use it"),
    ("hook.verify", "only queries of a cloud use it"),
    ("hook.secret", "only events use it"),
    ("service.check.sentinel_password", "it is read like service.check.password"),
    ("service.http.downloads", "they are watched like service.rule.files"),
    ("service.listen", "a client that cannot open a Unix socket never reaches the node"),
    ("service.policy.response_file", "the path is only compared"),
    ("service.rule.link_targets", "they are watched like service.rule.files"),
    ("service.rule.redirect", "the path is that of a URL"),
    ("service.rule.try_files", "the files lie in service.rule.files"),
    ("state_dir", "a node key; the tests of storage faults have it"),
    ("vip.auth.keys.file", "only advertisements use it"),
    ("vip.check.address", "its failure moves the address, see moves.rs"),
    ("vip.check.command", "its failure moves the address, see node_checks.rs"),
];

/// The fixture that is a server on a Unix socket.
const SOCKET: &str = "socket";

const MAKE_FIXTURES: &str = r"
    mkdir -p $0/site $0/names $0/hashed; cd $0; umask 077
    echo home > site/index.html; echo page > site/page.html; echo secret > secret
    echo u:$(openssl passwd -apr1 p) > users; echo 127.0.0.1 > clients; echo shop.test > hosts; echo /page.html > paths
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 90'
    $new -subj /CN=ca -keyout ca.key -out ca.crt
    $new -subj /CN=shop.test -keyout shop.key -out shop.crt -CA ca.crt -CAkey ca.key \
        -addext subjectAltName=DNS:shop.test -addext basicConstraints=CA:FALSE
    cat shop.crt shop.key > shop.pem; cp shop.crt names/shop.test.crt; cp shop.key names/shop.test.key
    cp ca.crt hashed; openssl rehash hashed
    printf '[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\ndefault_crl_days = 60\n' > ca.cnf; : > index
    ca='openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key'
    $ca -valid shop.crt; $ca -gencrl -out ca.crl
    openssl ocsp -index index -CA ca.crt -rsigner ca.crt -rkey ca.key -issuer ca.crt -cert shop.crt -ndays 7 -noverify -respout shop.ocsp
";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Remove,
    Empty,
    Forbid,
}

/// One row with one fault, which has a service of its own.
struct Case {
    key: &'static str,
    fault: Fault,
    port: u16,
    thing: PathBuf,
    failing_since: Option<Instant>,
}

impl Case {
    fn is_passed_through(&self) -> bool {
        self.key.starts_with("service.route.")
    }

    /// Copies the fixture, and returns the configuration.
    fn prepare(&self, fixture: &str, lines: &str) -> Result<String> {
        let (port, thing) = (self.port, self.thing.display().to_string());
        let folder = self.thing.parent().context("folder")?;
        fs::create_dir_all(folder)?;
        if fixture == SOCKET {
            let listener = UnixListener::bind(&thing)?;
            serve(move || Ok(listener.accept()?.0), self.is_passed_through())?;
        } else {
            command::run("cp", &["-a", &good(fixture), &thing])?;
        }
        let http = if self.is_passed_through() { "" } else { "http.balance = 'request'" };
        let servers = if lines.starts_with("server") { "" } else { "servers = ['127.0.0.1:9000']" };
        let mut text = format!(
            "[[service]]\nname = 'p{port}'\nlisten = ['127.0.0.1:{port}']\n{http}\n{servers}\n{lines}\n"
        );
        if lines.contains("OTHER") {
            text += &format!("[[service]]\nname = 'OTHER'\n{http}\nservers = ['unix:THING']\n");
        }
        Ok(text
            .replace("SECURE", "name = 's', address = '127.0.0.1:9443', tls.name = 'shop.test'")
            .replace("MUTUAL", "certificate = 'GOOD/shop.pem', client_required = true")
            .replace("OTHER", &format!("p{port}-other"))
            .replace("GOOD/", &good(""))
            .replace("FOLDER", &folder.display().to_string())
            .replace("THING", &thing))
    }

    fn inject(&self) -> std::io::Result<()> {
        let thing = &self.thing;
        match self.fault {
            Fault::Remove if thing.is_dir() => fs::remove_dir_all(thing),
            Fault::Remove => fs::remove_file(thing),
            Fault::Empty if thing.is_dir() => {
                fs::read_dir(thing)?.try_for_each(|entry| fs::remove_file(entry?.path()))
            }
            Fault::Empty if thing.is_file() => fs::write(thing, ""),
            // A socket that no process listens on.
            Fault::Empty => fs::remove_file(thing).and_then(|()| UnixListener::bind(thing).map(drop)),
            Fault::Forbid => fs::set_permissions(thing, PermissionsExt::from_mode(0o0)),
        }
    }

    fn request(&self, tls: &SslConnector) -> Result<()> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        if self.key.starts_with("service.tls.") || self.is_passed_through() {
            get(tls.connect("shop.test", stream)?)
        } else {
            get(stream)
        }
    }
}

fn good(name: &str) -> String {
    format!("{FILES}/good/{name}")
}

fn get(mut stream: impl Read + Write) -> Result<()> {
    let headers = "Host: shop.test\r\nAccept: text/html\r\nAuthorization: Basic dTpw\r\nConnection: close";
    stream.write_all(format!("GET /page.html HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response:.20}");
    Ok(())
}

fn respond(mut stream: impl Read + Write) {
    BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty);
    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
}

fn serve<S: Read + Write>(accept: impl Fn() -> Result<S> + Send + 'static, is_secure: bool) -> Result<()> {
    let mut tls = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls())?;
    tls.set_certificate_chain_file(good("shop.crt"))?;
    tls.set_private_key_file(good("shop.key"), SslFiletype::PEM)?;
    let tls = tls.build();
    spawn(move || {
        while let Ok(stream) = accept() {
            if !is_secure {
                respond(stream);
            } else if let Ok(mut stream) = tls.accept(stream) {
                respond(&mut stream);
                let _ = stream.shutdown();
            }
        }
    });
    Ok(())
}

fn client() -> Result<SslConnector> {
    let mut tls = SslConnector::builder(SslMethod::tls())?;
    tls.set_verify(SslVerifyMode::PEER);
    tls.set_ca_file(good("ca.crt"))?;
    tls.set_certificate_chain_file(good("shop.crt"))?;
    tls.set_private_key_file(good("shop.key"), SslFiletype::PEM)?;
    Ok(tls.build())
}

/// The names of the services that are down, and of those whose clients fail, each as one text.
fn reported(solo: &Solo) -> Result<(String, String)> {
    let status = solo.json(&["status"])?;
    let incidents = status["incidents"].as_array().into_iter().flatten();
    let down = incidents.map(|incident| incident["services_down"].to_string()).collect();
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let failing = conditions.filter(|it| it["kind"] == "requests-fail").map(|it| it["subject"].to_string());
    Ok((down, failing.collect()))
}

fn clients_are_served_or_the_verdict_says_that_they_are_not(fault: Fault) -> Result<()> {
    command::run("sh", &["-ec", MAKE_FIXTURES, &good("")])?;
    for (port, is_secure) in [(9000, false), (9443, true)] {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        serve(move || Ok(listener.accept()?.0), is_secure)?;
    }
    let (mut cases, mut text) = (Vec::new(), String::new());
    for (&(key, fixture, lines), port) in ROWS.iter().zip(8000..) {
        let thing = format!("{FILES}/{port}/{fixture}").into();
        let case = Case { key, fault, port, thing, failing_since: None };
        text += &case.prepare(fixture, lines)?;
        cases.push(case);
    }
    let (solo, tls) = (Solo::start_bound_by_modes(&text)?, client()?);
    for case in &cases {
        let served = wait::until(LIMIT, case.key, || Ok(case.request(&tls).ok()));
        served.with_context(|| format!("{:?}", case.request(&tls)))?;
    }
    wait::holds_for(SERVED_FOR, "no outage", || {
        cases.iter().try_for_each(|case| case.request(&tls))?;
        sleep(REQUEST_INTERVAL);
        Ok(!reported(&solo)?.0.contains('p'))
    })?;

    cases.iter().try_for_each(Case::inject)?;
    let (start, mut untrue) = (Instant::now(), BTreeSet::new());
    while start.elapsed() < OBSERVED_FOR {
        let round = Instant::now();
        let (down, failing) = reported(&solo)?;
        for case in &mut cases {
            let name = format!("p{}", case.port);
            let is_down = down.contains(&name);
            match case.request(&tls) {
                Ok(()) if is_down => drop(untrue.insert(format!("{}: served, but down", case.key))),
                Ok(()) => case.failing_since = None,
                Err(error) => {
                    let since = *case.failing_since.get_or_insert_with(Instant::now);
                    if !is_down
                        && !failing.contains(&name)
                        && round.saturating_duration_since(since) > REPORTED_WITHIN
                    {
                        untrue.insert(format!("{}: not reported, but {error}", case.key));
                    }
                }
            }
        }
        sleep(REQUEST_INTERVAL.saturating_sub(round.elapsed()));
    }
    ensure!(untrue.is_empty(), "{untrue:#?}");
    ensure!(cases.iter().any(|case| case.failing_since.is_some()), "the fault has had no effect");
    Ok(())
}

#[test]
fn what_is_removed_fails_no_client_unreported() -> Result<()> {
    enter::lab(|| clients_are_served_or_the_verdict_says_that_they_are_not(Fault::Remove))
}

#[test]
fn what_is_emptied_fails_no_client_unreported() -> Result<()> {
    enter::lab(|| clients_are_served_or_the_verdict_says_that_they_are_not(Fault::Empty))
}

#[test]
fn what_is_forbidden_fails_no_client_unreported() -> Result<()> {
    enter::lab(|| clients_are_served_or_the_verdict_says_that_they_are_not(Fault::Forbid))
}

/// The reference of the keys is generated from the code, so a new key appears in it.
#[test]
fn each_key_that_names_a_file_a_directory_or_a_service_has_a_row() -> Result<()> {
    let signs =
        ["absolute path", "/PATH", "a file", "a directory", "Unix socket", "`service`", "service that"];
    let mut keys = BTreeSet::new();
    for page in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/keys"))? {
        for section in fs::read_to_string(page?.path())?.split("\n## `").skip(1) {
            let values = section.lines().find(|line| line.contains("**Values:**")).unwrap_or_default();
            if signs.iter().any(|sign| values.contains(sign)) {
                keys.extend(section.split('`').next().map(str::to_owned));
            }
        }
    }
    let known =
        ROWS.iter().map(|row| row.0).chain(EXEMPT.iter().map(|row| row.0)).map(str::to_owned).collect();
    let differing: Vec<_> = keys.symmetric_difference(&known).collect();
    ensure!(differing.is_empty(), "{differing:?}");
    Ok(())
}

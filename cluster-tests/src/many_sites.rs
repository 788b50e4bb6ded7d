//! Thousands of sites with a certificate each, their client, and one HTTP server for all of them.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{SslConnector, SslMethod};
use openssl::x509::extension::{BasicConstraints, SubjectAlternativeName};
use openssl::x509::{X509, X509NameBuilder};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between the requests of [`Sites::failures_during`].
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

type Issued = (X509, PKey<Private>);

/// The certificates of the sites, in files, and a client that trusts their root.
#[derive(Debug)]
pub struct Sites {
    /// The number of sites.
    pub count: usize,
    /// The folder with one file for each site: its certificate, the intermediate one, and its key.
    pub folder: PathBuf,
    client: SslConnector,
}

/// The host name of a site.
#[must_use]
pub fn name(site: usize) -> String {
    format!("site{site}.example.org")
}

impl Sites {
    /// Issues the certificates.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn create(folder: &Path, count: usize) -> Result<Self> {
        let root = issue("root", None, 900)?;
        let intermediate = issue("intermediate", Some(&root), 800)?;
        let mut client = SslConnector::builder(SslMethod::tls_client())?;
        client.cert_store_mut().add_cert(root.0)?;
        // The system may prefer P-384, which would take most of a handshake's time.
        client.set_groups_list("X25519:P-256")?;
        let sites = Self { count, folder: folder.join("certificates"), client: client.build() };
        fs::create_dir_all(&sites.folder)?;
        let chain = intermediate.0.to_pem()?;
        for site in 0..count {
            let (certificate, key) = issue(&name(site), Some(&intermediate), 90)?;
            let pem = [certificate.to_pem()?, chain.clone(), key.private_key_to_pem_pkcs8()?];
            fs::write(sites.file(site), pem.concat())?;
        }
        Ok(sites)
    }

    /// The file with a site's certificate.
    #[must_use]
    pub fn file(&self, site: usize) -> PathBuf {
        self.folder.join(format!("{}.pem", name(site)))
    }

    /// The `[[site]]` tables of a cluster file.
    pub fn tables(&self, listen: SocketAddr, servers: impl Fn(usize) -> Vec<String>) -> String {
        let table = |site| {
            let (name, servers, file) = (name(site), servers(site), self.file(site));
            format!(
                "[[site]]\nnames = [\"{name}\"]\nlisten = [\"{listen}\"]\nservers = {servers:?}\ntls.certificate = {file:?}\n"
            )
        };
        (0..self.count).map(table).collect::<Vec<_>>().concat()
    }

    /// Requests a site over a new connection, and returns the address of the server that has responded.
    ///
    /// # Errors
    /// The site has another certificate than its own, or no server has responded.
    pub fn request(&self, proxy: SocketAddr, site: usize) -> Result<String> {
        let (name, stream) = (name(site), TcpStream::connect_timeout(&proxy, REQUEST_TIMEOUT)?);
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let mut stream = self.client.connect(&name, stream).map_err(|error| anyhow!("{name}: {error}"))?;
        stream
            .write_all(format!("GET / HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n").as_bytes())?;
        let mut response = Vec::new();
        // Some proxies close without a TLS alert. The line end shows whether the body is complete.
        let _ = stream.read_to_end(&mut response);
        let response = String::from_utf8_lossy(&response);
        ensure!(response.starts_with("HTTP/1.1 200 "), "{name}: {response}");
        let body = response.split_once("\r\n\r\n").and_then(|(_, body)| body.strip_suffix('\n'));
        body.map(str::to_owned).with_context(|| format!("{name}: an incomplete response"))
    }

    /// Requests the sites in turn while `work` runs on another thread. Returns its result, and the errors of the requests.
    ///
    /// # Errors
    /// Those of `work`.
    pub fn failures_during<T: Send>(
        &self,
        proxy: SocketAddr,
        work: impl FnOnce() -> Result<T> + Send,
    ) -> Result<(T, Vec<anyhow::Error>)> {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let client = scope.spawn(|| {
                let turns =
                    (0..self.count).cycle().step_by(37).take_while(|_| !is_done.load(Ordering::Relaxed));
                let paced = turns.inspect(|_| thread::sleep(REQUEST_INTERVAL));
                paced.filter_map(|site| self.request(proxy, site).err()).collect()
            });
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            Ok((result?, client.join().map_err(|_| anyhow!("the client has panicked"))?))
        })
    }
}

/// A certificate for a host name, or else that of an authority.
fn issue(name: &str, issuer: Option<&Issued>, days: u32) -> Result<Issued> {
    let key = PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?)?)?;
    let mut subject = X509NameBuilder::new()?;
    subject.append_entry_by_text("CN", name)?;
    let (subject, mut builder) = (subject.build(), X509::builder()?);
    builder.set_version(2)?;
    builder.set_serial_number(
        &*BigNum::from_slice(&openssl::sha::sha1(name.as_bytes())[..16])?.to_asn1_integer()?,
    )?;
    builder.set_subject_name(&subject)?;
    builder.set_issuer_name(issuer.map_or(&subject, |(certificate, _)| certificate.subject_name()))?;
    builder.set_not_before(&*Asn1Time::days_from_now(0)?)?;
    builder.set_not_after(&*Asn1Time::days_from_now(days)?)?;
    builder.set_pubkey(&key)?;
    let extension = match name.contains('.') {
        true => SubjectAlternativeName::new().dns(name).build(&builder.x509v3_context(None, None))?,
        false => BasicConstraints::new().critical().ca().build()?,
    };
    builder.append_extension(extension)?;
    builder.sign(issuer.map_or(&key, |(_, key)| key), MessageDigest::sha256())?;
    Ok((builder.build(), key))
}

/// Responds to each request with the address at which it has arrived, until the process ends.
pub fn serve(listener: TcpListener) {
    let respond = |mut stream: TcpStream| -> std::io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let body = format!("{}\n", stream.local_addr()?);
        BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .for_each(drop);
        let length = body.len();
        stream.write_all(
            format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
                .as_bytes(),
        )
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(thread::spawn(move || respond(stream))));
    });
}

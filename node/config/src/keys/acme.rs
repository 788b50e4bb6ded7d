//! The keys of `[[acme]]`, and the value `"acme"` of `certificate`.

use toml::de::DeValue;
use toml::{Spanned, Value};

use super::dns::nameserver;
use super::hook::{arguments, command_like, list};
use super::show::words;
use super::tls::password;
use super::{InDiff, Key, Mask, Shape, Show, keys, put, table, word};
use crate::limits::{ACME_NAMES_MAX, URL_BYTES_MAX};
use crate::model::{
    ACME_CERTIFICATE, Authority, Certificate, ExternalAccount, KeyType, Rfc2136, SecretSource, TsigAlgorithm,
};
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::host_values::certificate_name_text;
use crate::values::{host_text, quoted, sorted, text_of};

/// Longest email address, profile name or key identifier, in bytes.
const TEXT_BYTES_MAX: usize = 254;
const RFC2136_KEYS: &[&str] = &["server", "key_name", "key", "algorithm"];

pub(crate) const ACME: &[Key<Authority>] = keys! {
    /// The URL of the CA's ACME directory.
    /// Values: an `https://` URL.
    ///
    /// Certificates of a CA that is no longer in the file are replaced at once, for example after a test with a staging
    /// environment. A staging directory is used only if no other CA can issue the names, and replaces no trusted certificate.
    ///
    ///     directory = "https://acme-staging-v02.api.letsencrypt.org/directory"
    directory = directory, in_diff: InDiff::Always;

    /// The contact address of the account, to which the CA may send notices.
    /// Values: an email address.
    ///
    ///     email = "hostmaster@example.org"
    email = email;

    /// The certificate profile to order, which decides the lifetime among other things.
    /// Values: a profile name of the CA.
    ///
    /// A change takes effect at the next renewal. Let's Encrypt issues certificates for IP addresses only with `"shortlived"`.
    ///
    ///     profile = "shortlived"
    profile = |v| text_of(v, TEXT_BYTES_MAX, "\"shortlived\""), default: Some("the CA's default profile");

    /// The key types for which certificates are ordered.
    /// Values: a list of `"ecdsa"` (P-256) and `"rsa"` (2048 bits).
    ///
    /// With both, only clients without support for ECDSA get the RSA certificate. All CAs must have the same value.
    ///
    ///     keys = ["ecdsa", "rsa"]
    keys = key_types, shape: Some(Shape::List(&Shape::of::<KeyType>()));

    /// The external account binding (EAB), which commercial CAs require for a new account.
    /// Values: a table with `id`, the key identifier, and `key`, an absolute path or `"cluster:NAME"`.
    ///
    /// The file or cluster secret holds the MAC key in base64url, as the CA provides it. A file must exist on each node, and must
    /// not be world-readable. `cygnet password add NAME --file FILE` stores a secret in the cluster.
    ///
    ///     eab = { id = "kid-1", key = "cluster:eab" }
    eab = external_account, shape: Some(Shape::Record(&["id", "key"]));

    /// The program that publishes DNS records for the dns-01 challenge, with its arguments.
    /// Values: a list of at most 64 strings, of which the first is the absolute path of the program.
    ///
    /// The program gets three more arguments: `add` or `remove`, the name of the TXT record, and its value (docs/web/acme.md). Wildcard
    /// names need this key or `rfc2136`. If it fails for another name, that gets tls-alpn-01 or http-01. `config diff` hides the arguments.
    ///
    ///     dns = ["/etc/cygnet/acme-dns"]
    dns, read: Some(|authority, v| put(&mut authority.dns, v, |v| command_like(v, "write dns = [\"/etc/cygnet/acme-dns\"]"))),
        show: |authority| arguments(&authority.dns), in_diff: InDiff::IfPresent, mask: Some(Mask::Arguments),
        shape: Some(Shape::List(&Shape::Text));

    /// The primary name server that takes the records for the dns-01 challenge as dynamic updates, instead of a `dns` program.
    /// Values: a table with `server`, an address with a port if it is not 53; `key_name`; `key`, an absolute path or `"cluster:NAME"`; and optionally `algorithm`.
    ///
    /// The file or cluster secret holds the TSIG key in base64. `algorithm` is `"hmac-sha256"`, which is the default,
    /// `"hmac-sha384"` or `"hmac-sha512"`.
    ///
    ///     rfc2136 = { server = "10.0.0.53", key_name = "acme", key = "cluster:tsig" }
    rfc2136 = rfc2136, shape: Some(Shape::Record(RFC2136_KEYS));

    /// Sets the TLS options for requests to the CA, with the keys of `[service.server.tls]`.
    ///
    /// Without this table, the CA's certificate is verified against the system's CA certificates.
    ///
    ///     [acme.tls]
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    tls, table: Some("[acme.tls]"), show: |authority| table(authority.tls.as_ref());
};

words! {
    KeyType: "ecdsa" = Self::Ecdsa, "rsa" = Self::Rsa;
    TsigAlgorithm: "hmac-sha256" = Self::Sha256, "hmac-sha384" = Self::Sha384, "hmac-sha512" = Self::Sha512;
}

impl Show for Rfc2136 {
    fn show(&self) -> Option<Value> {
        let values = [self.server.show(), self.key_name.show(), self.key.show(), self.algorithm.show()];
        let entries =
            RFC2136_KEYS.iter().zip(values).filter_map(|(key, value)| Some(((*key).to_owned(), value?)));
        Some(Value::Table(entries.collect()))
    }
}

impl Show for ExternalAccount {
    fn show(&self) -> Option<Value> {
        let fields = [("id", self.id.clone()), ("key", self.key.to_string())];
        Some(Value::Table(fields.into_iter().map(|(key, text)| (key.to_owned(), text.into())).collect()))
    }
}

/// Parses `acme`, which has no names yet, or `acme:NAME,NAME`. `None` for any other text.
pub(crate) fn acme_certificate(text: &str) -> Option<Result<Certificate, Fault>> {
    let (word, list) = text.split_once(':').map_or((text, None), |(word, list)| (word, Some(list)));
    let names = || list.map_or(Ok(Vec::new()), names).map(Certificate::Acme);
    word.eq_ignore_ascii_case(ACME_CERTIFICATE).then(names)
}

fn names(list: &str) -> Result<Vec<String>, Fault> {
    let names = sorted(list.split(',').map(str::trim).map(certificate_name_text).collect::<Result<_, _>>()?);
    if names.len() > ACME_NAMES_MAX {
        let what = format!("{} names, and {ACME_NAMES_MAX} is the limit", names.len());
        return Err(Fault::new(what, "use a wildcard such as \"*.example.org\", or several services"));
    }
    Ok(names)
}

fn directory(value: &DeValue<'_>) -> Result<String, Fault> {
    let example = "\"https://ca.example.org/acme/directory\"";
    let text = text_of(value, URL_BYTES_MAX, example)?;
    let has_host = |url: http::Uri| {
        url.authority().is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'))
    };
    if text.starts_with("https://") && text.parse().is_ok_and(has_host) {
        return Ok(text);
    }
    Err(Fault::new(format!("{} is not an HTTPS URL", quoted(&text)), format!("write it as {example}")))
}

fn email(value: &DeValue<'_>) -> Result<String, Fault> {
    let example = "\"hostmaster@example.org\"";
    let text = text_of(value, TEXT_BYTES_MAX, example)?;
    let is_plain = |c: char| c.is_ascii_graphic() && !"@:,;<>?%".contains(c);
    match text.split_once('@') {
        Some((user, host))
            if !user.is_empty() && user.chars().all(is_plain) && host_text(host, host).is_ok() =>
        {
            Ok(text)
        }
        _ => {
            let remedy = format!("write one address alone, such as {example}");
            Err(Fault::new(format!("{} is not an email address", quoted(&text)), remedy))
        }
    }
}

fn key_types(value: &DeValue<'_>) -> Result<Vec<KeyType>, Fault> {
    list(value, 2, "write keys = [\"ecdsa\", \"rsa\"]", word::<KeyType>).map(sorted)
}

fn external_account(value: &DeValue<'_>) -> Result<ExternalAccount, Fault> {
    let remedy = "write eab = { id = \"KEY-ID\", key = \"cluster:NAME\" }";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    let (Some(id), Some(key), 2) = (table.get("id"), table.get("key"), table.len()) else {
        return Err(Fault::new("expected the keys `id` and `key`, and no others", remedy));
    };
    let id = text_of(id.get_ref(), TEXT_BYTES_MAX, "\"kid-1\"")?;
    Ok(ExternalAccount { id, key: key_source(key.get_ref())? })
}

fn rfc2136(value: &DeValue<'_>) -> Result<Rfc2136, Fault> {
    let remedy = "write rfc2136 = { server = \"10.0.0.53\", key_name = \"acme\", key = \"cluster:NAME\" }";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    if let Some(unknown) =
        table.keys().map(|key| key.get_ref().as_ref()).find(|key| !RFC2136_KEYS.contains(key))
    {
        let what = format!("unknown key `{}`", shortened(unknown));
        return Err(Fault::new(what, format!("known here: {}", RFC2136_KEYS.join(", "))));
    }
    let required = |key: &str| {
        table.get(key).map(Spanned::get_ref).ok_or_else(|| Fault::new(format!("`{key}` is missing"), remedy))
    };
    let key_name = text_of(required("key_name")?, TEXT_BYTES_MAX, "\"acme\"")?.to_ascii_lowercase();
    let key_name = key_name.strip_suffix('.').unwrap_or(&key_name);
    host_text(key_name, key_name)?;
    let algorithm = table.get("algorithm").map(|algorithm| word(algorithm.get_ref())).transpose()?;
    Ok(Rfc2136 {
        server: nameserver(required("server")?)?,
        key_name: key_name.to_owned(),
        key: key_source(required("key")?)?,
        algorithm: algorithm.unwrap_or_default(),
    })
}

/// The message does not quote the value, which may be the key itself.
fn key_source(value: &DeValue<'_>) -> Result<SecretSource, Fault> {
    password(value).map_err(|_| {
        let what = "`key` is neither an absolute path nor the name of a secret that the cluster stores";
        Fault::new(what, "write the path of its file or \"cluster:NAME\", never the key itself")
    })
}

//! The keys of `[page]`.

use std::collections::BTreeMap;

use toml::de::DeValue;

use super::{InDiff, Key, Mask, Shape, Show, keys, put};
use crate::limits::PAGE_USERS_MAX;
use crate::model::Page;
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::{boolean, inline_acl, user_name_problem};

pub(crate) const PAGE: &[Key<Page>] = keys! {
    /// The addresses on which each node serves the page.
    /// Values: a list of 1 to 64 IP addresses with a port that no service or site has there.
    ///
    /// A wildcard covers the virtual addresses and each node's own. A node may lack an address, so the list can also name
    /// those of all nodes. IPv6 needs an entry of its own.
    ///
    ///     listen = ["0.0.0.0:8404"]
    listen, show: |page| page.listen.show(), required: Some("[\"0.0.0.0:8404\"]"), in_diff: InDiff::Always;

    /// The users who may log in, each with the hash of a password.
    /// Values: a table of 1 to 64 names with hashes in bcrypt, SHA-crypt or apr1.
    ///
    /// `cygnet access hash USER` prints such an entry; those of `htpasswd -B` and `mkpasswd -m sha-512` work too. Readers of the
    /// configuration and `config diff` do not get the hashes.
    ///
    ///     users = { anna = "$2b$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy" }
    users = users, default: Some("none; required unless `public` is set"), mask: Some(Mask::PasswordHash), in_diff: InDiff::Never,
        shape: Some(Shape::Map(&Shape::Text));

    /// Serves the page without a password, to every client that `clients` permits.
    /// Values: `true` or `false`.
    ///
    /// The page then omits the list of clients. Events may still name the addresses of some.
    ///
    ///     public = true
    public = boolean;

    /// The access list that decides which clients may connect.
    /// Values: the name of an `[[acl]]`, or the addresses and networks to permit.
    ///
    ///     clients = "customers"
    clients, read: Some(|page, v| put(&mut page.clients, v, inline_acl::reference)),
        show: |page| page.clients.as_deref().map(inline_acl::show), default: Some("all clients"),
        shape: Some(Shape::TEXTS);

    /// The page's certificate and TLS settings.
    /// Values: a table with the keys of `[service.tls]` except `names` and `alpn`, or `false` for plain HTTP.
    ///
    /// `certificate` is a file, `"cluster:NAME"`, or `"acme:HOST"`. For ACME, a site or service must respond on port 80 or 443 of that
    /// host, or `[[acme]]` must have `dns`. Without TLS, passwords cross the network in clear text, and `config check` warns of that.
    ///
    ///     tls = { certificate = "/etc/cygnet/lb.pem" }
    tls, default: Some("none; required"), shape: Some(Shape::AnyOf(&[Shape::Table("page.tls"), Shape::False]));
};

fn users(value: &DeValue<'_>) -> Result<BTreeMap<String, String>, Fault> {
    let remedy = "write users = { anna = \"HASH\" }, with the hash from `cygnet access hash anna`";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    if !(1..=PAGE_USERS_MAX).contains(&table.len()) {
        return Err(Fault::new(format!("{} users, not 1 to {PAGE_USERS_MAX}", table.len()), remedy));
    }
    let mut users = BTreeMap::new();
    for (name, hash) in table {
        let (name, shown) = (name.get_ref(), shortened(name.get_ref()));
        if let Some(what) = user_name_problem(name) {
            return Err(Fault::new(what, "choose another name"));
        }
        if hash.get_ref().is_table() {
            return Err(Fault::new(format!("user {shown} is a table"), "put a name with a dot in quotes"));
        }
        // The message must not quote the value, which may be the password itself.
        let Some(hash) = hash.get_ref().as_str().filter(|hash| is_hash(hash)) else {
            let what =
                format!("the value of user {shown} is not a complete hash in bcrypt, SHA-crypt or apr1");
            return Err(Fault::new(
                what,
                format!("`cygnet access hash {shown}` makes one from the password"),
            ));
        };
        users.insert(name.to_string(), hash.to_owned());
    }
    Ok(users)
}

/// Whether a text has the form of a supported hash. Each node parses it fully before a change is committed.
fn is_hash(text: &str) -> bool {
    match text.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", _, digest] => digest.len() == 53,
        ["", "apr1", _, digest] => digest.len() == 22,
        ["", "5", _, digest] | ["", "5", _, _, digest] => digest.len() == 43,
        ["", "6", _, digest] | ["", "6", _, _, digest] => digest.len() == 86,
        _ => false,
    }
}

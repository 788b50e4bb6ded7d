//! The keys of the node file and the cluster file.
//!
//! Each key has one entry in a table of this module. The parser, `config diff`, [`to_toml`](crate::to_toml), the JSON Schema and
//! cygnet-config(5) are all driven by that entry.

mod acme;
mod check;
mod dns;
mod dsr;
mod edits;
mod fastcgi;
mod forward_auth;
mod hook;
mod http;
mod mask;
mod node;
mod page;
mod policy;
mod proxy_protocol;
mod rule;
mod server;
mod service;
mod shape;
mod show;
mod site;
mod steps;
mod tls;
mod vip;

use toml::Value;
use toml::de::DeValue;

pub(crate) use acme::{ACME, acme_certificate};
pub(crate) use check::{CHECK, KINDS, default_check};
pub(crate) use dns::DNS;
pub(crate) use dsr::{DSR, default_dsr};
pub(crate) use hook::HOOK;
pub(crate) use http::{CONNECTION_KEYS, HTTP, UPSTREAM_KEYS, default_http};

#[cfg(test)]
pub(crate) use mask::HIDDEN;
pub(crate) use mask::{Edits, Mask};
pub(crate) use node::{CLUSTER, MEMBER, NODE, NODE_VIP, REMOTE, ROLES, STORAGE, default_node};
pub use node::{DEFAULT_API, DEFAULT_PRIORITY, DEFAULT_STATE_DIR};
pub(crate) use page::PAGE;
pub(crate) use policy::POLICY;
pub use policy::{conditions_line, policy_line};
pub(crate) use rule::{CONDITIONS, RULE};
pub(crate) use server::{POOL_ONLY, SERVER, default_server};
pub(crate) use service::{ACL, ROUTE, SERVICE, default_service};
pub(crate) use shape::Shape;
pub(crate) use show::{Show, Words};
pub(crate) use site::{NOT_IN_SITES, REFUSE, SITE};
pub(crate) use tls::{HOST_VARIABLE, SERVER_TLS, TLS, default_tls};
pub(crate) use vip::{ANTI_REPLAY, AUTH, AUTH_KEY, LOCAL_CHECK, VIP, VIP_ROUTE, default_route, default_vip};

use crate::model::{DataPath, Transport};
use crate::text::problem::Fault;
use crate::values;

/// Parses a value and stores it in a model.
type Read<M> = fn(&mut M, &DeValue<'_>) -> Result<(), Fault>;

/// A key of a table whose model is `M`.
pub(crate) struct Key<M> {
    /// The key as written in the file.
    pub(crate) name: &'static str,
    /// The key's entry in the manual; the `keys!` macro describes the format.
    pub(crate) doc: &'static str,
    /// The parser of the value. `None` if the table's own code parses it, because that depends on other keys.
    pub(crate) read: Option<Read<M>>,
    /// Returns the key's value in a model, or `None` if it is unset. A table yields `true` if it is present.
    pub(crate) show: fn(&M) -> Option<Value>,
    /// The header line, if the key is a table.
    pub(crate) table: Option<&'static str>,
    /// The type of the value. `None` for a table with a header, or if the example shows the type: a string, an integer, a
    /// boolean, or a list of strings that may also be a single one.
    pub(crate) shape: Option<Shape>,
    /// Marks the key as required, with an example value for the error message.
    pub(crate) required: Option<&'static str>,
    /// The default as the manual states it, if a new model does not show it.
    pub(crate) default: Option<&'static str>,
    /// The kinds of service that support the key.
    pub(crate) scope: Scope,
    /// When `config diff` lists the key.
    pub(crate) in_diff: InDiff,
    /// The secret part of the value, which only operators may see.
    pub(crate) mask: Option<Mask>,
    /// Whether the key can be set in `[defaults]`.
    pub(crate) inheritable: bool,
    /// Whether changing the key restarts the election of its virtual address.
    pub(crate) restarts: bool,
}

/// The kinds of service that support a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Every service.
    All,
    /// Proxied services and kernel forwarding, but not `[service.dsr]`.
    NotDsr,
    /// Proxied TCP and UDP services.
    Proxied,
    /// Proxied TCP services.
    ProxiedTcp,
}

impl Scope {
    /// Whether a service of this kind supports the key.
    pub(crate) fn includes(self, transport: Transport, data_path: DataPath) -> bool {
        match self {
            Self::All => true,
            Self::NotDsr => data_path != DataPath::Direct,
            Self::Proxied => data_path == DataPath::Proxy,
            Self::ProxiedTcp => data_path == DataPath::Proxy && transport == Transport::Tcp,
        }
    }
}

/// When `config diff` lists a key, and in which position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InDiff {
    /// Before all other keys, if it differs from its default.
    First,
    /// Always; an unset key is listed as `none`.
    Always,
    /// Listed if the key has a value, even the default.
    IfPresent,
    /// Listed if the value differs from the default.
    IfNotDefault,
    /// Never listed, because the key names the object or other code lists it.
    Never,
}

impl<M> Key<M> {
    /// The settings of a key that declares nothing else.
    pub(crate) const BASE: Self = Self {
        name: "",
        doc: "",
        read: None,
        show: |_| None,
        table: None,
        shape: None,
        required: None,
        default: None,
        scope: Scope::All,
        in_diff: InDiff::IfNotDefault,
        mask: None,
        inheritable: false,
        restarts: false,
    };
}

/// Builds a table of keys. `NAME = READER` declares a key whose model field has the same name; other fields of [`Key`] follow as
/// `field: value`. The doc comment is the key's entry in the manual:
///
/// ```text
/// /// A summary in one sentence.
/// /// Values: 1 s to 1 h.
/// /// Applies to: an optional restriction, which replaces the text for `scope`.
/// ///
/// /// Optional details, in Markdown.
/// ///
/// ///     example = "indented by four spaces; a test parses it"
/// ```
macro_rules! keys {
    ($($(#[doc = $doc:literal])+ $name:ident $(= $reader:expr)? $(, $what:ident: $value:expr)*;)+) => {
        &[$($crate::keys::Key {
            name: stringify!($name),
            doc: concat!($($doc, "\n"),+),
            $(
                read: Some(|model, value| $crate::keys::put(&mut model.$name, value, $reader)),
                show: |model| $crate::keys::Show::show(&model.$name),
            )?
            $($what: $value,)*
            ..$crate::keys::Key::BASE
        }),+]
    };
}
use keys;

fn put<P, T: Into<P>>(
    field: &mut P,
    value: &DeValue<'_>,
    read: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
) -> Result<(), Fault> {
    *field = read(value)?.into();
    Ok(())
}

/// Parses one of the keywords of an enum.
fn word<T: Words>(value: &DeValue<'_>) -> Result<T, Fault> {
    values::choice(value, T::WORDS)
}

/// The `show` value of a table: `true` if it is present.
fn table<T>(given: Option<&T>) -> Option<Value> {
    given.map(|_| true.into())
}

/// The names of keys.
pub(crate) fn names<'k, M: 'k>(keys: impl IntoIterator<Item = &'k Key<M>>) -> Vec<&'static str> {
    keys.into_iter().map(|key| key.name).collect()
}

/// The tables at the top level of the cluster file.
pub(crate) const TABLES: [&str; 9] =
    ["vip", "service", "site", "acl", "defaults", "dns", "hook", "acme", "page"];

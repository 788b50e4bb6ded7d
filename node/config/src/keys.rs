//! The keys of the node file and the cluster file.
//!
//! Each key has one entry in a table of this module. The parser, `config diff`, [`to_toml`](super::to_toml) and cygnet-config(5) are
//! all driven by that entry.

mod check;
mod dns;
mod dsr;
mod hook;
mod http;
mod node;
mod proxy;
mod server;
mod service;
mod show;
mod steps;
mod tls;
mod vip;

use toml::Value;
use toml::de::DeValue;

pub(crate) use check::{CHECK, KINDS};
pub(crate) use dns::DNS;
pub(crate) use dsr::DSR;
pub(crate) use hook::HOOK;
pub(crate) use http::HTTP;
pub(crate) use node::{CLUSTER, MEMBER, NODE, NODE_VIP, REMOTE, ROLES, STORAGE, usual_node};
pub(crate) use server::{OF_MANY, SERVER};
pub(crate) use service::{ACL, ROUTE, SERVICE, usual};
pub(crate) use show::{Show, Words};
pub(crate) use tls::{TLS, TOWARDS_SERVER};
pub(crate) use vip::{AUTH, AUTH_KEY, LOCAL_CHECK, VIP, usual_vip};

use super::forward;
use super::model::{Service, Transport, Way};
use super::problem::{Fault, Report};
use super::secrets::Mask;
use super::section::Section;
use super::values;

/// Puts a value into a model.
type Read<M> = fn(&mut M, &DeValue<'_>) -> Result<(), Fault>;

/// A key of a table whose model is `M`.
pub(crate) struct Key<M> {
    /// As it is written.
    pub(crate) name: &'static str,
    /// What the manual page says of it.
    pub(crate) doc: &'static str,
    /// How it is read. `None`: the table's own code does, which knows more than this value.
    pub(crate) read: Option<Read<M>>,
    /// Its value in a model; `None`: it has none. Of a table: whether it is there.
    pub(crate) show: fn(&M) -> Option<Value>,
    /// The head of the table that the key is; its own keys show what is in it.
    pub(crate) table: Option<&'static str>,
    /// A value to write, if the key must be there.
    pub(crate) required: Option<&'static str>,
    /// The default in words, where a new model does not have it.
    pub(crate) default: Option<&'static str>,
    /// Which services can have it.
    pub(crate) fits: Fits,
    /// How `config diff` tells of it.
    pub(crate) told: Told,
    /// The part of its value that may be a secret, and is shown to operators alone.
    pub(crate) mask: Option<Mask>,
    /// Whether `[defaults]` can have it.
    pub(crate) common: bool,
    /// Whether a virtual address begins another election when it changes.
    pub(crate) restarts: bool,
}

/// Which services can have a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fits {
    /// All.
    All,
    /// Those that clients reach at addresses of the nodes: not those with direct server return.
    Passing,
    /// Those whose traffic passes through this program: not those that the kernel forwards either.
    Proxied,
    /// Those that carry connections: not datagrams either.
    Tcp,
}

impl Fits {
    /// Whether a service of this kind can have the key.
    pub(crate) fn suits(self, transport: Transport, way: Way) -> bool {
        match self {
            Self::All => true,
            Self::Passing => way != Way::Direct,
            Self::Proxied => way == Way::Proxy,
            Self::Tcp => way == Way::Proxy && transport == Transport::Tcp,
        }
    }
}

/// When, and in which order, `config diff` tells of a key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// Before the others, unless it has its default.
    First,
    /// Always: without a value it is `none`.
    Always,
    /// If it has a value, the default too.
    Given,
    /// Unless it has its default.
    Set,
    /// Never: it names the object, or is told in another way.
    Never,
}

impl<M> Key<M> {
    /// What most keys have in common.
    pub(crate) const USUAL: Self = Self {
        name: "",
        doc: "",
        read: None,
        show: |_| None,
        table: None,
        required: None,
        default: None,
        fits: Fits::All,
        told: Told::Set,
        mask: None,
        common: false,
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
            ..$crate::keys::Key::USUAL
        }),+]
    };
}
use keys;

fn put<P, T: Into<P>>(
    place: &mut P,
    value: &DeValue<'_>,
    read: impl FnOnce(&DeValue<'_>) -> Result<T, Fault>,
) -> Result<(), Fault> {
    *place = read(value)?.into();
    Ok(())
}

/// One of the words that there are for a setting.
fn word<T: Words>(value: &DeValue<'_>) -> Result<T, Fault> {
    values::choice(value, T::WORDS)
}

/// What a table shows: that it is there.
fn table<T>(given: Option<&T>) -> Option<Value> {
    given.map(|_| true.into())
}

/// The names of keys.
pub(crate) fn names<'k, M: 'k>(keys: impl IntoIterator<Item = &'k Key<M>>) -> Vec<&'static str> {
    keys.into_iter().map(|key| key.name).collect()
}

/// Reads the keys that are there into the model, and refuses those that nobody knows. `false`: one of them is wrong or missing, which
/// was reported.
pub(crate) fn read<M>(
    keys: &[Key<M>],
    section: &Section<'_>,
    report: &mut Report<'_>,
    model: &mut M,
) -> bool {
    section.refuse_unknown(report, &names(keys));
    read_values(keys, section, report, model)
}

/// The same for those who know what else may stand there.
pub(crate) fn read_values<'k, M: 'k>(
    keys: impl IntoIterator<Item = &'k Key<M>>,
    section: &Section<'_>,
    report: &mut Report<'_>,
    model: &mut M,
) -> bool {
    let mut is_whole = true;
    for key in keys {
        let Some(read) = key.read else { continue };
        let given = |value: &DeValue<'_>| read(model, value);
        is_whole &= match key.required {
            Some(example) => section.required(report, key.name, example, given).is_some(),
            None => section.given(report, key.name, given).is_some(),
        };
    }
    is_whole
}

/// Reads what `[defaults]` says into a new model, as far as a service of this kind can have it.
pub(crate) fn inherit<M>(
    keys: &[Key<M>],
    defaults: Option<&Section<'_>>,
    model: &mut M,
    (transport, way): (Transport, Way),
) {
    // Faults were reported when the table was first read.
    let mut quiet = Report::new("", "");
    let fits = |key: &&Key<M>| key.fits.suits(transport, way);
    for key in keys.iter().filter(|key| key.common).filter(fits) {
        if let (Some(read), Some(section)) = (key.read, defaults) {
            section.given(&mut quiet, key.name, |value| read(model, value));
        }
    }
}

/// Refuses what a service of this kind has no use for. `usual`: a model with the defaults.
pub(crate) fn refuse_unfit<M>(
    keys: &[Key<M>],
    section: &Section<'_>,
    report: &mut Report<'_>,
    (model, usual): (&M, &M),
    service: &Service,
) {
    for key in keys.iter().filter(|key| section.has(key.name)) {
        let is_set = (key.show)(model) != (key.show)(usual);
        if key.fits == Fits::Tcp && service.transport == Transport::Udp && is_set {
            let what = "not supported for UDP services";
            section.fault(report, key.name, Fault::new(what, "remove it, or write transport = \"tcp\""));
            continue;
        }
        match service.way() {
            way if key.fits.suits(Transport::Tcp, way) => {}
            Way::Direct => {
                let what = "not supported with direct server return, which forwards frames and sees no connections";
                section.fault(report, key.name, Fault::new(what, "remove it, or remove [service.dsr]"));
            }
            Way::Kernel if is_set => section.fault(report, key.name, forward::unfit(key.name)),
            _ => {}
        }
    }
}

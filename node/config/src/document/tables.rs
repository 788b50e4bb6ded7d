//! Reads a table into its model, key by key.

use toml::de::DeValue;

use crate::document::section::Section;
use crate::keys::{Key, Scope, names};
use crate::model::{DataPath, Service, Transport};
use crate::text::problem::{Fault, Report};

/// Reads a table into a model, and reports unknown keys. Returns `false` if a value is invalid or a required key is missing.
pub(crate) fn read<M>(
    keys: &[Key<M>],
    section: &Section<'_>,
    report: &mut Report<'_>,
    model: &mut M,
) -> bool {
    section.refuse_unknown(report, &names(keys));
    read_values(keys, section, report, model)
}

/// Like [`read`], but leaves unknown keys to the caller.
pub(crate) fn read_values<'k, M: 'k>(
    keys: impl IntoIterator<Item = &'k Key<M>>,
    section: &Section<'_>,
    report: &mut Report<'_>,
    model: &mut M,
) -> bool {
    let mut is_valid = true;
    for key in keys {
        let Some(read) = key.read else { continue };
        let given = |value: &DeValue<'_>| {
            read(model, value).map_err(|mut fault| {
                if let Some(mask) = key.mask {
                    mask.hide_quotes(value, &mut fault.what);
                }
                fault
            })
        };
        is_valid &= match key.required {
            Some(example) => section.required(report, key.name, example, given).is_some(),
            None => section.given(report, key.name, given).is_some(),
        };
    }
    is_valid
}

/// Applies the values of `[defaults]` that a service of this kind supports to a new model.
pub(crate) fn inherit<M>(
    keys: &[Key<M>],
    defaults: Option<&Section<'_>>,
    model: &mut M,
    (transport, data_path): (Transport, DataPath),
) {
    // Faults were reported when the table was first read.
    let mut quiet = Report::new("", "");
    let applies = |key: &&Key<M>| key.scope.includes(transport, data_path);
    for key in keys.iter().filter(|key| key.inheritable).filter(applies) {
        if let (Some(read), Some(section)) = (key.read, defaults) {
            section.given(&mut quiet, key.name, |value| read(model, value));
        }
    }
}

/// Reports the keys that this kind of service does not support. `default` is a model with the default values.
pub(crate) fn refuse_unfit<M>(
    keys: &[Key<M>],
    section: &Section<'_>,
    report: &mut Report<'_>,
    (model, default): (&M, &M),
    service: &Service,
) {
    for key in keys.iter().filter(|key| section.has(key.name)) {
        let is_set = (key.show)(model) != (key.show)(default);
        if key.scope == Scope::ProxiedTcp && service.transport == Transport::Udp && is_set {
            let what = "not supported for UDP services";
            section.fault(report, key.name, Fault::new(what, "remove it, or write transport = \"tcp\""));
            continue;
        }
        match service.data_path() {
            data_path if key.scope.includes(Transport::Tcp, data_path) => {}
            DataPath::Direct => {
                let what =
                    "not supported with direct server return, which forwards frames and sees no connections";
                section.fault(report, key.name, Fault::new(what, "remove it, or remove [service.dsr]"));
            }
            DataPath::Kernel if is_set => section.fault(report, key.name, unfit_for_kernel(key.name)),
            _ => {}
        }
    }
}

/// The error for a key that kernel forwarding does not support, with its remedy.
fn unfit_for_kernel(key: &str) -> Fault {
    let (what, remedy) = match key {
        "sticky" => (
            "the kernel remembers no clients",
            "write algorithm = \"source-hash\" instead: a client then has the same server each time",
        ),
        "connect_timeout" | "stubborn" => (
            "the kernel tries one server for each connection, and does not wait for it",
            "remove it; [service.check] finds servers that do not answer",
        ),
        "idle_timeout" => (
            "the kernel keeps an idle connection as long as its server does",
            "remove it, and set an idle timeout or TCP keepalive on the servers",
        ),
        "fast_close" | "keepalive" => ("client and server end their connection themselves", "remove it"),
        "max" | "hard" => {
            ("the kernel does not limit the connections of a server", "remove it, and use `weight`")
        }
        "acl" => {
            ("the kernel has one access list for a service", "remove it, and use `clients` of the service")
        }
        "abuse" => ("the kernel refuses clients whom `clients` or `client_rate` holds off", "remove it"),
        "http" | "http2" | "tls" | "route" | "rule" | "policy" | "proxy_protocol" | "dummy" | "idlers" => {
            ("the kernel passes bytes on as they are", "remove it, or remove forward = \"kernel\"")
        }
        _ => ("the kernel has no such thing", "remove it, or remove forward = \"kernel\""),
    };
    Fault::new(what, remedy)
}

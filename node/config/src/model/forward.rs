//! The data paths over which a service's traffic can reach its servers.

use super::Service;

/// The value of the `forward` key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Forward {
    /// Cygnet proxies each connection.
    #[default]
    Proxy,
    /// The kernel forwards the packets (docs/services/forward.md).
    Kernel,
}

/// The data path of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataPath {
    /// Cygnet's proxy.
    Proxy,
    /// Kernel forwarding.
    Kernel,
    /// Direct server return in user space (`[service.dsr]`).
    Direct,
}

impl Service {
    /// The data path of this service.
    #[must_use]
    pub fn data_path(&self) -> DataPath {
        match self.forward {
            _ if self.dsr.is_some() => DataPath::Direct,
            Forward::Kernel => DataPath::Kernel,
            Forward::Proxy => DataPath::Proxy,
        }
    }
}

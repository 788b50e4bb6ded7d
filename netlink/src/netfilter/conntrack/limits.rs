//! The host's settings for connection tracking (`net.netfilter.nf_conntrack_*`).

use std::io;
use std::time::Duration;

/// The usage of the table, which holds the connections of all programs on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The number of entries.
    pub entries: u64,
    /// The maximum. New connections are dropped when it is reached.
    pub limit: u64,
}

impl Usage {
    /// Reads the present figures.
    ///
    /// # Errors
    /// Connection tracking is not loaded.
    pub fn read() -> io::Result<Self> {
        Ok(Self { entries: read("count")?, limit: read("max")? })
    }
}

/// How long the kernel keeps an entry without a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// An established TCP connection.
    pub established: Duration,
    /// An established TCP connection with unacknowledged data, retransmissions or a zero window.
    pub stalled: Duration,
    /// A half-closed TCP connection.
    pub close_wait: Duration,
    /// A UDP flow that is a stream.
    pub udp_stream: Duration,
}

impl Timeouts {
    /// The timeout of a copy of another node's UDP flow. A copy gets no packets, so it must outlast the original.
    pub const UDP_COPY: Duration = Duration::from_secs(600);

    /// Reads the settings. The kernel's defaults stand in while connection tracking is not loaded.
    #[must_use]
    pub fn read() -> Self {
        let seconds = |name, default| Duration::from_secs(read(name).unwrap_or(default));
        Self {
            established: seconds("tcp_timeout_established", 432_000),
            stalled: seconds("tcp_timeout_unacknowledged", 300).min(seconds("tcp_timeout_max_retrans", 300)),
            close_wait: seconds("tcp_timeout_close_wait", 60),
            udp_stream: seconds("udp_timeout_stream", 120),
        }
    }
}

fn read(name: &str) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"))?;
    text.trim().parse().map_err(|_| io::ErrorKind::InvalidData.into())
}

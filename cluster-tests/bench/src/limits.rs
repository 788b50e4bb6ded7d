//! What Cygnet may need. A figure above its limit fails `make bench` or `make bench-quick`.

use super::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    /// The CPU time of a pair, as a ratio to the best peer's.
    Cpu,
    /// Wake-ups a second, of all threads on both nodes.
    Wakeups,
    /// KiB for a connection.
    Memory,
    /// System calls for an operation.
    Calls,
    /// The three below are kinds of system calls, which the total would hide among the waits.
    Reads,
    Writes,
    EpollCtl,
}

/// The limit on CPU time for a load that has none in the table: no peer is cheaper by more than the method can see.
const CPU: f64 = 1.05;

const LIMITS: &[(Workload, Measure, f64)] = &[
    (Workload::Rest, Measure::Wakeups, 160.0),
    (Workload::Rest, Measure::Cpu, 28.0),
    // A peer is still cheaper in these loads. The limits keep the gap from growing.
    (Workload::KeepAlive, Measure::Cpu, 1.2),
    (Workload::BulkOne, Measure::Cpu, 1.25),
    (Workload::BulkEight, Measure::Cpu, 1.45),
    (Workload::TlsResume12, Measure::Cpu, 1.4),
    (Workload::SiteAlone, Measure::Cpu, 1.2),
    (Workload::SiteFile, Measure::Cpu, 1.4),
    (Workload::SiteFile100k, Measure::Cpu, 1.6),
    (Workload::SitePhp, Measure::Cpu, 1.55),
    // nginx keeps its connections to php-fpm, and Cygnet opens one for each script.
    (Workload::SitePhpKept, Measure::Cpu, 3.6),
    // The peers search for a free source port.
    (Workload::ConnectionOpenPorts, Measure::Cpu, 0.25),
    (Workload::ConnectionTimeWait, Measure::Cpu, 0.25),
    // Two reads and two writes; the rest is waiting, which many requests share, and the node's own clockwork.
    (Workload::KeepAlive, Measure::Calls, 4.6),
    (Workload::TlsRequest, Measure::Calls, 4.6),
    (Workload::SiteKeepAlive, Measure::Calls, 4.6),
    (Workload::SiteKeepAlive, Measure::Reads, 2.1),
    (Workload::SiteKeepAlive, Measure::Writes, 2.1),
    (Workload::SiteKeepAlive, Measure::EpollCtl, 0.05),
    (Workload::SiteTls, Measure::Calls, 4.6),
    (Workload::SiteTls, Measure::Reads, 2.1),
    (Workload::SiteTls, Measure::Writes, 2.1),
    (Workload::SiteTls, Measure::EpollCtl, 0.05),
    (Workload::SiteFile, Measure::Calls, 7.0),
    (Workload::SiteFile100k, Measure::Calls, 9.0),
    (Workload::SitePhp, Measure::Calls, 17.0),
    // accept4, socket, the delayed ACK (setsockopt, which saves a segment), its source (two setsockopt, bind), connect,
    // two registrations, three reads, two writes, a shutdown, two closes: 17. One that is open at a tick gets its
    // keepalive, so up to four more depend on the machine's speed. The rest is epoll_wait, and an accept that finds no client.
    (Workload::Connection, Measure::Calls, 22.0),
    // One more read and write for the handshake, and the library's getpid, up to six times.
    (Workload::TlsFullEcdsa, Measure::Calls, 31.0),
    (Workload::TlsResume13, Measure::Calls, 30.0),
    // The datagrams that wait share a call, and a new flow reuses the socket of one that has ended.
    (Workload::UdpEcho, Measure::Calls, 3.0),
    (Workload::UdpFlow, Measure::Calls, 3.0),
    (Workload::SiteIdle, Measure::Memory, 1.1),
    // OpenSSL 3.5 takes 21 KiB of these.
    (Workload::SiteIdleTls, Measure::Memory, 24.0),
    (Workload::SiteIdleH2, Measure::Memory, 30.0),
    (Workload::SiteIdleH3, Measure::Memory, 45.0),
    // One block of 64 KiB, and the connection's buffers.
    (Workload::SiteSlowUploads, Measure::Memory, 128.0),
    (Workload::SiteSlowDownloads, Measure::Memory, 128.0),
];

impl Measure {
    const fn words(self) -> &'static str {
        match self {
            Self::Cpu => "times the CPU of the best peer",
            Self::Wakeups => "wake-ups a second",
            Self::Memory => "KiB for a connection",
            Self::Calls => "system calls",
            Self::Reads => "reads",
            Self::Writes => "writes",
            Self::EpollCtl => "calls of epoll_ctl",
        }
    }
}

pub(super) fn of(workload: Workload, measure: Measure) -> Option<f64> {
    let row = LIMITS.iter().find(|row| row.0 == workload && row.1 == measure);
    row.map(|row| row.2).or_else(|| (measure == Measure::Cpu).then_some(CPU))
}

/// Describes the failure, if the figure exceeds its limit.
pub(super) fn exceeded(workload: Workload, measure: Measure, figure: f64) -> Option<String> {
    let limit = of(workload, measure).filter(|limit| figure > *limit)?;
    Some(format!("{}: Cygnet needs {figure:.2} {}; the limit is {limit}", workload.name(), measure.words()))
}

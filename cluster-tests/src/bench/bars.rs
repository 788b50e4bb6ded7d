//! The CPU time that Cygnet may need for each workload, as a fraction of the best peer's in the same run.

use super::{Contender, Workload};

/// The limit of a contender for a workload. Peers have none, and memory is reported without one.
pub(super) const fn of(contender: Contender, workload: Workload) -> Option<f64> {
    // With the system's OpenSSL, and with AWS-LC. The peers are today's Debian packages.
    let (system, fast) = match workload {
        // Pen makes 17 system calls for a connection; 11 or 12 suffice.
        Workload::Connection => (0.90, 0.90),
        Workload::KeepAlive | Workload::Burst => (0.95, 0.95),
        // With both ends spliced, all work is the kernel's.
        Workload::BulkOne | Workload::BulkEight => (1.0, 1.0),
        // The library is most of a full handshake: the rest is one read and one write per flight, and one ticket.
        Workload::TlsFullEcdsa => (0.90, 0.55),
        Workload::TlsFullRsa => (0.95, 0.75),
        Workload::TlsResume13 => (0.92, 0.55),
        Workload::TlsResume12 => (1.05, 0.70),
        Workload::TlsRequest => (0.90, 0.82),
        // Many records for each write.
        Workload::TlsBulk => (0.75, 0.50),
        // recvmmsg and sendmmsg.
        Workload::UdpEcho => (0.80, 0.80),
        Workload::UdpFlow => (0.60, 0.60),
        Workload::Idle | Workload::IdleTls => return None,
    };
    match contender {
        Contender::Cygnet => Some(system),
        Contender::CygnetFast => Some(fast),
        Contender::Haproxy | Contender::Nginx | Contender::Pen => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cpu_time_of_cygnet_has_limits_and_aws_lc_never_the_higher_one() {
        for workload in Workload::all() {
            assert_eq!(of(Contender::Cygnet, workload).is_none(), workload.is_memory(), "{workload:?}");
            assert!(of(Contender::CygnetFast, workload) <= of(Contender::Cygnet, workload), "{workload:?}");
            assert_eq!(of(Contender::Haproxy, workload), None);
        }
    }
}

//! The loads, and the operation that each counts.

use clap::ValueEnum;
use cygnet_lab::identity::Key;
use serde::{Deserialize, Serialize};

use super::load::Done;
use super::origin::{BULK, DOWNLOAD, Document, LARGE, PAGE, SMALL, TEXT};
use super::site::features::{self, Feature};

/// The source ports towards one server that two loads use up. `connect` tries all 14,116 even ones before an odd one.
pub(super) const USED_PORTS: usize = 15_000;

/// A load. Its comment is also its title in reports.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// A pair with one site, without clients.
    Rest,
    /// A new TCP connection for each response of 71 bytes, 64 at a time.
    Connection,
    /// New TCP connections, beside 15,000 open ones to the only server.
    ConnectionOpenPorts,
    /// New TCP connections that the proxy closes first, with 15,000 of its ports in TIME_WAIT.
    ConnectionTimeWait,
    /// 5,000 TCP connections at once, each with one request.
    Burst,
    /// Responses of 71 bytes on 64 TCP connections that stay open.
    KeepAlive,
    /// Responses of 8 MiB on one TCP connection.
    #[value(name = "bulk-1")]
    BulkOne,
    /// Responses of 8 MiB on eight TCP connections.
    #[value(name = "bulk-8")]
    BulkEight,
    /// A full TLS 1.3 handshake for each response, with P-256.
    TlsFullEcdsa,
    /// A full TLS 1.3 handshake for each response, with RSA-2048.
    TlsFullRsa,
    /// A resumed TLS 1.3 handshake for each response.
    #[value(name = "tls-resume-13")]
    TlsResume13,
    /// A resumed TLS 1.2 handshake for each response.
    #[value(name = "tls-resume-12")]
    TlsResume12,
    /// Responses of 71 bytes on 64 TLS connections that stay open.
    TlsRequest,
    /// Responses of 8 MiB on eight TLS connections.
    TlsBulk,
    /// Datagrams of 64 bytes and their echoes, over 1,000 flows.
    UdpEcho,
    /// A new flow for each datagram and its echo.
    UdpFlow,
    /// Responses of 512 bytes on 64 connections that stay open.
    SiteKeepAlive,
    /// Responses of 512 bytes to one client alone.
    SiteAlone,
    /// A new connection for each response of 512 bytes, 64 at a time.
    SiteConnection,
    /// Responses of 512 bytes on 64 connections, with an access log.
    SiteLog,
    /// Responses of 512 bytes on 64 TLS connections.
    SiteTls,
    /// Responses of 512 bytes over HTTP/2, on 16 connections with 8 streams.
    #[value(name = "site-h2-8")]
    SiteH2Eight,
    /// Responses of 512 bytes over HTTP/2, on 64 connections with one stream.
    #[value(name = "site-h2-1")]
    SiteH2One,
    /// Responses of 512 bytes over HTTP/3, on 16 connections with 8 streams.
    #[value(name = "site-h3-8")]
    SiteH3Eight,
    /// A full handshake of HTTP/3 for each response of 512 bytes.
    #[value(name = "site-h3-connection")]
    SiteH3Connection,
    /// Responses of 100 KiB on 64 connections.
    SiteLarge,
    /// Responses of 100 KiB on 64 TLS connections.
    SiteLargeTls,
    /// Responses of 100 KiB over HTTP/2, on 16 connections with 8 streams.
    SiteLargeH2,
    /// Responses of 100 KiB over HTTP/3, on 16 connections with 8 streams.
    #[value(name = "site-large-h3")]
    SiteLargeH3,
    /// A file of 512 bytes on 64 connections.
    SiteFile,
    /// A file of 100 KiB on 64 connections.
    #[value(name = "site-file-100k")]
    SiteFile100k,
    /// A file of 1 MB on 16 connections.
    SiteFileLarge,
    /// A file of 1 MB on 16 TLS connections.
    SiteFileLargeTls,
    /// A small script behind `fallback`, with php-fpm, on 16 connections.
    SitePhp,
    /// The same, while nginx keeps its connections to php-fpm.
    SitePhpKept,
    /// Uploads of 1 MiB on eight connections.
    SiteUpload,
    /// Messages of 120 bytes and their echoes, on 64 WebSockets.
    SiteWebsocket,
    /// Calls of gRPC with 512 bytes each way, on 16 connections with 8 streams.
    SiteGrpc,
    /// Responses of 512 bytes on 64 TLS connections, with TLS to the server too.
    SiteTlsServer,
    /// 100 KiB of HTML from a server, compressed, on 16 connections.
    SiteGzip,
    /// Responses of 512 bytes on 64 connections, each after forward authentication.
    SiteAuth,
    /// 9,500 TCP connections, idle after one request.
    Idle,
    /// 1,000 TLS connections, idle after one request.
    IdleTls,
    /// 9,500 clients of a site, idle after one request.
    SiteIdle,
    /// 1,000 TLS clients of a site, idle after one request.
    SiteIdleTls,
    /// 1,000 HTTP/2 clients, idle after a page of 30 requests.
    #[value(name = "site-idle-h2")]
    SiteIdleH2,
    /// 1,000 HTTP/3 clients, idle after a page of 30 requests.
    #[value(name = "site-idle-h3")]
    SiteIdleH3,
    /// The peak during 1,000 slow, buffered uploads of 1 MB.
    SiteSlowUploads,
    /// The peak during 1,000 slow downloads of a file of 1 MB.
    SiteSlowDownloads,
}

/// The kind of service that the proxy runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    /// It passes bytes or datagrams on.
    Relay,
    /// It serves the [site](super::site).
    Site,
    /// It serves the site, with one more rule.
    With(Feature),
}

/// The protocol between the clients and the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Udp,
    Tcp,
    Tls(Key),
    /// With this many streams on each connection.
    Http2(usize),
    /// With this many streams on each connection.
    Http3(usize),
}

/// How the clients use their connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clients {
    Absent,
    /// They keep their connections, or their flows.
    Kept,
    /// They open a connection, or a flow, for each operation.
    Fresh,
    Handshakes(Handshake),
    /// All of them connect at once.
    Burst,
    /// They are idle or slow, and their memory is measured instead of CPU time.
    Waiting,
}

/// How a TLS connection must have begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handshake {
    Full13,
    Resumed13,
    Resumed12,
}

struct Definition {
    service: Service,
    protocol: Protocol,
    clients: Clients,
    together: usize,
    document: Document,
}

impl Workload {
    /// All, in the order of the tables.
    pub(super) fn all() -> Vec<Self> {
        Self::value_variants().to_vec()
    }

    const fn definition(self) -> Definition {
        use Clients::{Absent, Burst, Fresh, Handshakes, Kept, Waiting};
        use Handshake::{Full13, Resumed12, Resumed13};
        use Protocol::{Http2, Http3, Tcp, Tls, Udp};
        use Service::{Relay, Site, With};
        use features::{
            FILE_1M, FILE_100K, FILE_512, GRPC_MESSAGE, SCRIPT, SECRET, UPLOAD, WEBSOCKET_MESSAGE,
        };
        const TLS: Protocol = Tls(Key::Ecdsa);

        let (service, protocol, clients, together, document) = match self {
            Self::Rest => (Site, TLS, Absent, 0, PAGE),
            Self::Connection | Self::ConnectionOpenPorts => (Relay, Tcp, Fresh, 64, SMALL),
            Self::ConnectionTimeWait => (Relay, Tcp, Fresh, 16, SMALL),
            Self::Burst => (Relay, Tcp, Burst, 5_000, SMALL),
            Self::KeepAlive => (Relay, Tcp, Kept, 64, SMALL),
            Self::BulkOne => (Relay, Tcp, Kept, 1, BULK),
            Self::BulkEight => (Relay, Tcp, Kept, 8, BULK),
            Self::TlsFullEcdsa => (Relay, TLS, Handshakes(Full13), 16, SMALL),
            Self::TlsFullRsa => (Relay, Tls(Key::Rsa), Handshakes(Full13), 16, SMALL),
            Self::TlsResume13 => (Relay, TLS, Handshakes(Resumed13), 16, SMALL),
            Self::TlsResume12 => (Relay, TLS, Handshakes(Resumed12), 16, SMALL),
            Self::TlsRequest => (Relay, TLS, Kept, 64, SMALL),
            Self::TlsBulk => (Relay, TLS, Kept, 8, BULK),
            // Far below a socket's default buffer, so that no datagram is dropped.
            Self::UdpEcho => (Relay, Udp, Kept, 128, SMALL),
            Self::UdpFlow => (Relay, Udp, Fresh, 128, SMALL),
            Self::SiteKeepAlive | Self::SiteLog => (Site, Tcp, Kept, 64, PAGE),
            Self::SiteAlone => (Site, Tcp, Kept, 1, PAGE),
            Self::SiteConnection => (Site, Tcp, Fresh, 64, PAGE),
            Self::SiteTls => (Site, TLS, Kept, 64, PAGE),
            Self::SiteH2Eight => (Site, Http2(8), Kept, 16, PAGE),
            Self::SiteH2One => (Site, Http2(1), Kept, 64, PAGE),
            Self::SiteH3Eight => (Site, Http3(8), Kept, 16, PAGE),
            Self::SiteH3Connection => (Site, Http3(1), Fresh, 16, PAGE),
            Self::SiteLarge => (Site, Tcp, Kept, 64, LARGE),
            Self::SiteLargeTls => (Site, TLS, Kept, 64, LARGE),
            Self::SiteLargeH2 => (Site, Http2(8), Kept, 16, LARGE),
            Self::SiteLargeH3 => (Site, Http3(8), Kept, 16, LARGE),
            Self::SiteFile => (With(Feature::Files), Tcp, Kept, 64, FILE_512),
            Self::SiteFile100k => (With(Feature::Files), Tcp, Kept, 64, FILE_100K),
            Self::SiteFileLarge => (With(Feature::Files), Tcp, Kept, 16, FILE_1M),
            Self::SiteFileLargeTls => (With(Feature::Files), TLS, Kept, 16, FILE_1M),
            Self::SitePhp | Self::SitePhpKept => (With(Feature::Php), Tcp, Kept, 16, SCRIPT),
            Self::SiteUpload => (With(Feature::Upload), Tcp, Kept, 8, UPLOAD),
            Self::SiteWebsocket => (With(Feature::WebSocket), Tcp, Kept, 64, WEBSOCKET_MESSAGE),
            Self::SiteGrpc => (With(Feature::Grpc), Http2(8), Kept, 16, GRPC_MESSAGE),
            Self::SiteTlsServer => (With(Feature::TlsServer), TLS, Kept, 64, SECRET),
            Self::SiteGzip => (With(Feature::Gzip), Tcp, Kept, 16, TEXT),
            Self::SiteAuth => (With(Feature::Auth), Tcp, Kept, 64, PAGE),
            // A process usually may have 20,000 descriptors, and a proxy needs two for a connection.
            Self::Idle => (Relay, Tcp, Waiting, 9_500, SMALL),
            Self::IdleTls => (Relay, TLS, Waiting, 1_000, SMALL),
            Self::SiteIdle => (Site, Tcp, Waiting, 9_500, PAGE),
            Self::SiteIdleTls => (Site, TLS, Waiting, 1_000, PAGE),
            Self::SiteIdleH2 => (Site, Http2(1), Waiting, 1_000, PAGE),
            // Caddy closes each after 30 s.
            Self::SiteIdleH3 => (Site, Http3(1), Waiting, 1_000, PAGE),
            Self::SiteSlowUploads => (With(Feature::Buffer), Tcp, Waiting, 1_000, DOWNLOAD),
            Self::SiteSlowDownloads => (With(Feature::Files), Tcp, Waiting, 1_000, FILE_1M),
        };
        Definition { service, protocol, clients, together, document }
    }

    pub(super) const fn protocol(self) -> Protocol {
        self.definition().protocol
    }

    pub(super) const fn clients(self) -> Clients {
        self.definition().clients
    }

    /// Connections at once. With UDP: datagrams on their way.
    pub(super) const fn together(self) -> usize {
        self.definition().together
    }

    /// The document that the load requests, or sends.
    pub(super) const fn document(self) -> Document {
        self.definition().document
    }

    /// Whether the proxy reads HTTP, and balances each request.
    pub(super) fn is_site(self) -> bool {
        self.definition().service != Service::Relay
    }

    /// The feature that the load adds to the site.
    pub(super) const fn feature(self) -> Option<Feature> {
        match self.definition().service {
            Service::With(feature) => Some(feature),
            Service::Relay | Service::Site => None,
        }
    }

    /// The key of the proxy's certificate, if it has one.
    pub(super) const fn key(self) -> Option<Key> {
        match self.protocol() {
            Protocol::Udp | Protocol::Tcp => None,
            Protocol::Tls(key) => Some(key),
            Protocol::Http2(_) | Protocol::Http3(_) => Some(Key::Ecdsa),
        }
    }

    /// Concurrent streams on each connection, if the clients speak HTTP/2 or HTTP/3.
    pub(super) const fn streams(self) -> Option<usize> {
        match self.protocol() {
            Protocol::Http2(streams) | Protocol::Http3(streams) => Some(streams),
            Protocol::Udp | Protocol::Tcp | Protocol::Tls(_) => None,
        }
    }

    pub(super) const fn is_http3(self) -> bool {
        matches!(self.protocol(), Protocol::Http3(_))
    }

    /// Whether the load is counted by its bytes.
    pub(super) fn is_bulk(self) -> bool {
        self.document() == BULK
    }

    /// Whether the load requests the large document of the site's servers.
    pub(super) fn is_large(self) -> bool {
        self.document() == LARGE
    }

    pub(super) fn is_memory(self) -> bool {
        self.clients() == Clients::Waiting
    }

    /// The unit of the figures.
    pub(super) fn unit(self) -> &'static str {
        match self.clients() {
            Clients::Absent => "% of a core",
            Clients::Waiting => "KiB/conn",
            _ if self.is_bulk() => "ms/GB",
            _ if self.protocol() == Protocol::Udp || self == Self::SiteWebsocket => "us/echo",
            Clients::Fresh | Clients::Handshakes(_) | Clients::Burst => "us/conn",
            Clients::Kept => "us/request",
        }
    }

    /// Converts the CPU time of a run into the [unit](Self::unit) of the load.
    pub(super) fn cost(self, ns: f64, done: &Done) -> f64 {
        let us = ns / 1e3;
        if self == Self::Rest {
            return 100.0 * us / done.elapsed_us as f64;
        }
        let each_us = us / done.operations as f64;
        if self.is_bulk() { each_us / 1e3 / (BULK.bytes as f64 / 1e9) } else { each_us }
    }

    /// The name on the command line, also of the inner process.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn title(self) -> String {
        self.to_possible_value().and_then(|value| Some(value.get_help()?.to_string())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_is_by_bytes_for_bulk_by_time_at_rest_and_else_by_operations() {
        let done = Done { operations: 125, elapsed_us: 2_000_000, ..Done::default() };
        assert!((Workload::BulkOne.cost(104_857_600.0, &done) - 100.0).abs() < 1e-9);
        assert!((Workload::Rest.cost(100_000_000.0, &done) - 5.0).abs() < 1e-9);
        assert!((Workload::KeepAlive.cost(100_000_000.0, &done) - 800.0).abs() < 1e-9);
    }

    #[test]
    fn exactly_the_loads_named_site_are_balanced_by_request() {
        for workload in Workload::all().into_iter().filter(|workload| *workload != Workload::Rest) {
            assert_eq!(workload.is_site(), workload.name().starts_with("site-"), "{workload:?}");
        }
    }
}

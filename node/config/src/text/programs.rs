//! Recognizes the configuration files of the programs that `cygnet config import` reads.

/// A program whose files can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// HAProxy.
    Haproxy,
    /// nginx.
    Nginx,
    /// keepalived.
    Keepalived,
    /// ucarp.
    Ucarp,
}

impl Program {
    /// The program whose characteristic keyword begins this line.
    #[must_use]
    pub fn of_line(line: &str) -> Option<Self> {
        let first = line.split(|it: char| it.is_whitespace() || it == '{').find(|it| !it.is_empty())?;
        match first {
            "#" if line.starts_with("# configuration file ") => Some(Self::Nginx),
            "global" | "defaults" | "frontend" | "backend" | "userlist" | "resolvers" => Some(Self::Haproxy),
            "listen" if !line.contains(';') => Some(Self::Haproxy),
            "http" | "stream" | "events" | "upstream" | "worker_processes" => Some(Self::Nginx),
            "server" if line.trim_end().ends_with('{') => Some(Self::Nginx),
            "global_defs" | "virtual_server" | "virtual_server_group" => Some(Self::Keepalived),
            _ if first.starts_with("vrrp_") => Some(Self::Keepalived),
            _ if first.starts_with("ucarp-") || first.rsplit('/').next() == Some("ucarp") => {
                Some(Self::Ucarp)
            }
            _ => None,
        }
    }

    /// The name of the executable.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "haproxy",
            Self::Nginx => "nginx",
            Self::Keepalived => "keepalived",
            Self::Ucarp => "ucarp",
        }
    }
}

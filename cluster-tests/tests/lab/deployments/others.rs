//! Deployments in which all servers serve: each is queried through the balancers, and loses one of its two servers.

mod large;

use cygnet_lab::command::Signal;

use super::*;

pub(super) const CERTIFICATE: &str =
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout key -out crt";

/// A deployment with its servers.
struct Deployment {
    example: &'static str,
    /// A shell script that runs the servers of one machine. It has their address in `$A`, and an empty folder as its own, with a certificate.
    servers: &'static str,
    /// A script that makes the first machine unfit while its ports stay open; empty: the machine dies.
    retires: &'static str,
    /// Each service, the client's command, and the expected start of its output.
    services: &'static [(&'static str, &'static str, &'static str)],
}

impl Deployment {
    fn try_out(&self) -> Result<()> {
        enter::lab(|| {
            ensure!(enter::is_root(), "the servers have users of their own");
            let pair = Pair::build()?;
            let mut servers = Vec::new();
            for (node, address) in MACHINES.into_iter().zip(["10.1.0.11", "10.1.0.12"]) {
                let folder = Path::new(enter::FILES).join(node);
                fs::create_dir_all(&folder)?;
                let mut all = in_node(node, "bash");
                all.current_dir(folder).env("A", address);
                all.args(["-ec", &format!("{CERTIFICATE} 2>/dev/null\n{}", self.servers)]);
                servers.push(Process::start(&format!("servers-{node}"), all)?);
            }
            // Checks that follow each other faster find a dead server sooner.
            let example = self.example.replace("\"10s\"", "\"1s\"").replace("/etc/cygnet", enter::FILES);
            let files = format!(
                "cd {}; umask 077; {CERTIFICATE}; cat crt key > www.pem; echo secret > radius.secret",
                enter::FILES
            );
            command::run("sh", &["-ec", &files])?;
            let all = Deployed::start(pair, &example)?;
            for (service, _, _) in self.services {
                all.agree(service, ["up", "up"])?;
            }
            self.ask()?;
            if self.retires.is_empty() {
                // Some end with their parent before it is their turn; the checks say whether all are gone.
                let _ = servers[0].signal_all(Signal::Kill);
            } else {
                let mut retires = in_node(MACHINES[0], "bash");
                retires.current_dir(Path::new(enter::FILES).join(MACHINES[0])).args(["-c", self.retires]);
                ensure!(retires.status()?.success(), "{}", self.retires);
            }
            for (service, _, _) in self.services {
                all.agree(service, ["down", "up"])?;
            }
            self.ask()
        })
    }

    fn ask(&self) -> Result<()> {
        for (service, command, expected) in self.services {
            // The first request waits until the addresses are up.
            let mut answer = String::new();
            until(LIMIT, &format!("an answer of {service}"), || {
                answer = told(CLIENT, "timeout", &["2", "bash", "-c", command])?;
                Ok(answer.starts_with(expected).then_some(()))
            })
            .with_context(|| format!("{answer:?}"))?;
        }
        Ok(())
    }
}

#[test]
fn dns_fails_over_when_a_server_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../examples/dns/cluster.toml"),
        servers: r#"printf '$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 10.1.0.11\nwww A 10.9.9.9\n' > zone
            cat > conf <<END
options { directory "$PWD"; listen-on { $A; }; listen-on-v6 { none; }; recursion no; pid-file none; session-keyfile none; };
controls { };
zone "example.org" { type primary; file "zone"; };
END
            exec named -g -c conf"#,
        retires: "",
        services: &[
            ("dns-udp", "dig +short +time=1 @192.0.2.100 www.example.org", "10.9.9.9"),
            ("dns-tcp", "dig +short +tcp +time=1 @192.0.2.100 www.example.org", "10.9.9.9"),
        ],
    };
    deployment.try_out()
}

#[test]
fn an_api_server_that_shuts_down_gets_no_clients_while_its_port_is_still_open() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../examples/kubernetes-api/cluster.toml"),
        servers: r#"printf 'HTTP/1.0 200 OK\r\n\r\nok' > readyz
            exec openssl s_server -accept "$A:6443" -cert crt -key key -HTTP -quiet"#,
        retires: r"printf 'HTTP/1.0 503 Service Unavailable\r\n\r\nshutting down' > new && mv new readyz",
        services: &[("api", "curl -sk https://192.0.2.100:6443/readyz", "ok")],
    };
    deployment.try_out()
}

#[test]
fn sip_fails_over_when_a_server_dies() -> Result<()> {
    const OPTIONS: &str = r"exec 3<>/dev/udp/192.0.2.100/5060
        env printf 'OPTIONS sip:x SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.10;branch=z9hG4bK%s;rport\r\nFrom: <sip:a@x>;tag=1\r\nTo: <sip:x>\r\nCall-ID: 1\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n' $RANDOM$RANDOM >&3
        head -n 1 <&3";
    let deployment = Deployment {
        example: include_str!("../../../../examples/sip/cluster.toml"),
        servers: r#"cat > conf <<END
listen=udp:$A:5060
listen=tcp:$A:5060
children=1
tcp_children=1
loadmodule "tm.so"
modparam("tm", "wt_timer", 32000)
request_route { t_newtran(); t_reply("200", "OK"); }
END
            exec kamailio -f "$PWD/conf" -Y "$PWD" -DD -E -m 16 -M 2"#,
        retires: "",
        services: &[
            ("sip-udp", OPTIONS, "SIP/2.0 200 OK"),
            ("sip-tcp", "exec 3<>/dev/tcp/192.0.2.100/5060 && echo open", "open"),
        ],
    };
    deployment.try_out()
}

#[test]
fn mqtt_fails_over_when_a_broker_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../examples/mqtt/cluster.toml"),
        servers: r#"printf "user root\nallow_anonymous true\nlistener 1883 $A\nlistener 8883 $A\ncertfile $PWD/crt\nkeyfile $PWD/key\n" > conf
            exec mosquitto -c conf"#,
        retires: "",
        services: &[
            (
                "mqtt",
                r"exec 3<>/dev/tcp/192.0.2.100/1883; printf '\x10\x0c\x00\x04MQTT\x04\x02\x00\x3c\x00\x00' >&3; head -c 4 <&3 | od -An -tx1",
                "20 02 00 00",
            ),
            (
                "mqtts",
                "openssl s_client -connect 192.0.2.100:8883 </dev/null 2>&1 | grep -o 'CN = x' | head -n 1",
                "CN = x",
            ),
        ],
    };
    deployment.try_out()
}

#[test]
fn ldap_fails_over_when_a_server_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../examples/ldap/cluster.toml"),
        servers: r#"mkdir db
            printf "modulepath /usr/lib/ldap\nmoduleload back_mdb\nTLSCertificateFile $PWD/crt\nTLSCertificateKeyFile $PWD/key\ndatabase mdb\nsuffix cn=test\ndirectory $PWD/db\n" > conf
            exec slapd -h "ldap://$A ldaps://$A" -f conf -d none"#,
        retires: "",
        services: &[
            (
                "ldap",
                r"exec 3<>/dev/tcp/192.0.2.100/389; printf '0\x0c\x02\x01\x01\x60\x07\x02\x01\x03\x04\x00\x80\x00' >&3; head -c 10 <&3 | od -An -tx1",
                "30 0c 02 01 01 61 07 0a 01 00",
            ),
            (
                "ldaps",
                "openssl s_client -connect 192.0.2.100:636 </dev/null 2>&1 | grep -o 'CN = x' | head -n 1",
                "CN = x",
            ),
        ],
    };
    deployment.try_out()
}

#[test]
fn imap_fails_over_when_a_server_dies() -> Result<()> {
    // Postfix would replace the mail server of the machine, so it has a test of its own (`large.rs`).
    let deployment = Deployment {
        example: include_str!("../../../../examples/mail/cluster.toml"),
        servers: r#"cat > conf <<END
base_dir = $PWD/run
log_path = /dev/stderr
protocols = imap
ssl = required
ssl_cert = <$PWD/crt
ssl_key = <$PWD/key
passdb {
  driver = static
  args = password=x
}
haproxy_trusted_networks = 10.1.0.1 10.1.0.2
service imap-login {
  inet_listener imap {
    port = 0
  }
  inet_listener imaps {
    address = $A
    port = 993
    ssl = yes
    haproxy = yes
  }
}
END
            exec dovecot -F -c conf"#,
        retires: "",
        services: &[(
            "imaps",
            "(sleep 1; echo a logout) | openssl s_client -quiet -connect 192.0.2.100:993 2>/dev/null",
            "* OK",
        )],
    };
    deployment.try_out()
}

//! Deployments whose servers `make deps` does not install, for they are large or would change the machine.

use super::*;

#[test]
#[ignore = "make examples-check"]
fn postfix_fails_over_and_sees_the_client_address() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../../examples/mail/cluster.toml"),
        servers: r#"mkdir etc queue
            cat > etc/main.cf <<END
compatibility_level = 3.6
myhostname = mx.test
queue_directory = $PWD/queue
data_directory = $PWD/data
maillog_file = $PWD/log
maillog_file_prefixes = $PWD
inet_protocols = ipv4
alias_maps =
in_flow_delay = 0
smtpd_peername_lookup = no
smtpd_upstream_proxy_protocol = haproxy
mynetworks = 192.0.2.10
smtpd_client_event_limit_exceptions = static:all
END
            { echo "25 inet n - n - - smtpd"; echo "587 inet n - n - - smtpd"; echo "postlog unix-dgram n - n - 1 postlogd"; } > etc/master.cf
            printf '%s unix %s - n - 0 %s\n' cleanup n cleanup rewrite - trivial-rewrite proxymap - proxymap >> etc/master.cf
            touch log && tail -f log &
            postfix -c "$PWD/etc" check
            /usr/lib/postfix/sbin/master -c "$PWD/etc" -d"#,
        retires: "",
        services: &[
            (
                "smtp",
                r#"exec 3<>/dev/tcp/192.0.2.100/25
                for line in 'HELO a.test' 'MAIL FROM:<a@a.test>' 'RCPT TO:<b@b.test>' DATA .; do read -r <&3; printf '%s\r\n' "$line" >&3; done
                head -n 1 <&3"#,
                "250 2.0.0 Ok: queued",
            ),
            (
                "submission",
                r#"exec 3<>/dev/tcp/192.0.2.100/587
                for line in 'HELO a.test' 'MAIL FROM:<a@a.test>' 'RCPT TO:<b@b.test>' DATA .; do read -r <&3; printf '%s\r\n' "$line" >&3; done
                head -n 1 <&3"#,
                "250 2.0.0 Ok: queued",
            ),
        ],
    };
    deployment.try_out()
}

#[test]
#[ignore = "make examples-check"]
fn amqp_fails_over_when_a_broker_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../../examples/rabbitmq/cluster.toml"),
        servers: r#"echo 'loopback_users = none' > rabbit.conf
            export HOME=$PWD RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_CONFIG_FILE=$PWD/rabbit.conf RABBITMQ_LOGS=-
            export RABBITMQ_MNESIA_BASE=$PWD RABBITMQ_LOG_BASE=$PWD RABBITMQ_ENABLED_PLUGINS_FILE=$PWD/plugins
            exec /usr/lib/rabbitmq/bin/rabbitmq-server"#,
        retires: "",
        services: &[("amqp", "amqp-declare-queue -u amqp://192.0.2.100 -q jobs", "jobs")],
    };
    deployment.try_out()
}

#[test]
#[ignore = "make examples-check"]
fn radius_and_syslog_fail_over_when_a_server_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../../examples/radius-syslog/cluster.toml"),
        servers: r#"cat > radiusd.conf <<END
libdir = /usr/lib/freeradius
security {
  status_server = yes
}
client balancers {
  ipaddr = 10.1.0.0/24
  secret = secret
}
modules {
  always ok {
    rcode = ok
  }
}
server default {
$(printf 'listen {\n type = %s\n ipaddr = *\n port = %s\n}\n' auth 1812 acct 1813)
  authorize {
    update control {
      Auth-Type := Accept
    }
  }
  accounting {
    ok
  }
}
END
            printf 'module(load="%s")\ninput(type="%s" port="514")\n' imudp imudp imtcp imtcp > syslog.conf
            echo "*.* $PWD/../messages" >> syslog.conf
            rsyslogd -n -iNONE -f "$PWD/syslog.conf" &
            exec freeradius -f -l stdout -d "$PWD" -n radiusd"#,
        retires: "",
        services: &[
            (
                "radius-auth",
                "echo User-Name=anna | radclient 192.0.2.100 auth secret | grep ^Received",
                "Received Access-Accept",
            ),
            (
                "radius-acct",
                "echo User-Name=anna | radclient 192.0.2.100 acct secret | grep ^Received",
                "Received Accounting-Response",
            ),
            (
                "syslog",
                "logger -d -n 192.0.2.100 said-$$; until grep -so said-$$ /run/lab/messages; do sleep 0.1; done",
                "said",
            ),
        ],
    };
    deployment.try_out()
}

#[test]
#[ignore = "make examples-check"]
fn rdp_fails_over_when_a_server_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../../examples/rdp/cluster.toml"),
        servers: r#"printf '[Globals]\nport=3389\nfork=true\nsecurity_layer=tls\ncertificate=%s\nkey_file=%s\n' "$PWD/crt" "$PWD/key" > ini
            printf '[Logging]\nLogFile=%s\nEnableSyslog=false\n' "$PWD/log" >> ini
            exec xrdp --nodaemon --config ini"#,
        retires: "",
        services: &[(
            "rdp",
            r"exec 3<>/dev/tcp/192.0.2.100/3389
            env printf '\x03\0\0\x2a\x25\xe0\0\0\0\0\0Cookie: mstshash=anna\r\n\x01\0\x08\0\x01\0\0\0' >&3; head -c 6 <&3 | od -An -tx1",
            "03 00 00 13 0e d0",
        )],
    };
    deployment.try_out()
}

#[test]
#[ignore = "make examples-check"]
fn https_fails_over_when_a_server_dies() -> Result<()> {
    let deployment = Deployment {
        example: include_str!("../../../../../examples/web/cluster.toml"),
        servers: r#"cat > conf <<'END'
daemon off; master_process off; pid pid; events {}
http { access_log off; server { listen 80; return 200 "$http_x_forwarded_for by $http_x_forwarded_proto"; } }
END
            exec nginx -e stderr -p "$PWD" -c conf"#,
        retires: "",
        services: &[(
            "www.example.org",
            "curl -skL --connect-to ::192.0.2.100: http://www.example.org/",
            "192.0.2.10 by https",
        )],
    };
    deployment.try_out()
}

#[test]
#[ignore = "make examples-check"]
fn postfix_presents_each_certificate_that_a_hook_delivers() -> Result<()> {
    enter::lab(|| {
        let folder = Path::new(enter::FILES).join("postfix");
        let etc = folder.join("etc");
        fs::create_dir_all(&etc)?;
        fs::create_dir_all(folder.join("queue"))?;
        let at = folder.display();
        let main = format!(
            "compatibility_level = 3.6\nmyhostname = mail.test\nqueue_directory = {at}/queue\ndata_directory = {at}/data\n\
             maillog_file = {at}/log\nmaillog_file_prefixes = {at}\ninet_protocols = ipv4\nalias_maps =\n\
             smtpd_peername_lookup = no\nsmtpd_tls_security_level = may\nsmtpd_tls_chain_files = {at}/etc/mail.pem\n"
        );
        fs::write(etc.join("main.cf"), main)?;
        let master = "25 inet n - n - - smtpd\npostlog unix-dgram n - n - 1 postlogd\ntlsmgr unix - - n 1000? 1 tlsmgr\n\
                      proxymap unix - - n - - proxymap\nanvil unix - - n - 1 anvil\n";
        fs::write(etc.join("master.cf"), master)?;
        // The guide's script for the mail server, without SSH before it.
        let guide = include_str!("../../../../../docs/web/acme.md");
        let script = guide
            .split("#!/bin/sh\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next())
            .context("no script")?;
        let script =
            format!("export MAIL_CONFIG={at}/etc\n{}", script.replace("/etc/postfix", &format!("{at}/etc")));
        let mut postfix = None;
        crate::acme::with_exported_certificate(&script, |certificate| {
            if postfix.is_none() {
                let mut command = in_node("backend1", "sh");
                command.args([
                    "-c",
                    &format!("postfix -c {at}/etc check; exec /usr/lib/postfix/sbin/master -c {at}/etc -d"),
                ]);
                postfix = Some(Process::start("postfix", command)?);
            }
            let expected = String::from_utf8(certificate.to_pem()?)?;
            until(6 * LIMIT, "the certificate after STARTTLS", || {
                std::thread::sleep(std::time::Duration::from_millis(200));
                let mut client = in_node("lb1", "openssl");
                let shown =
                    client.args(["s_client", "-starttls", "smtp", "-connect", "10.1.0.11:25"]).output()?;
                Ok(String::from_utf8_lossy(&shown.stdout).contains(&expected).then_some(()))
            })
            .with_context(|| fs::read_to_string(folder.join("log")).unwrap_or_default())
        })
    })
}

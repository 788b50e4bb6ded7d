//! Usual deployments: the files of `examples/` before the real servers.

mod deposed;
mod failovers;
mod others;
mod port_ranges;
mod primaries;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, VIP, back_address};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::until;
use cygnet_lab::{command, enter};

const REDIS: &str = include_str!("../../../examples/redis/cluster.toml");
const POSTGRESQL: &str = include_str!("../../../examples/postgresql/cluster.toml");
const MARIADB: &str = include_str!("../../../examples/mariadb-galera/cluster.toml");
/// The lines of a node's file for a virtual address on the side of the servers.
const INSIDE: &str = "[vip.inside]\ninterface = \"eth1\"\n";
/// The machines of the servers, as the examples have them.
const MACHINES: [&str; 2] = ["backend1", "backend2"];
/// How often the primary of PostgreSQL changes, unless `CYGNET_SWITCHES` overrides it.
const SWITCHES: usize = 3;

/// The password of the account `cygnet` in the databases.
const CHECK_PASSWORD: &str = "for checks";

/// The pair with a file of the examples.
struct Deployed {
    nodes: Vec<Cygnet>,
    pair: Pair,
}

impl Deployed {
    fn start(pair: Pair, example: &str) -> Result<Self> {
        // Some have a second virtual address, on the side of the servers.
        let inside =
            if example.contains("name = \"inside\"") && example.contains("sync_group") { INSIDE } else { "" };
        let settings = NodeSettings::pair().map(|node| NodeSettings { more: inside.to_owned(), ..node });
        let nodes = settings.iter().map(Cygnet::start).collect::<Result<Vec<_>>>()?;
        nodes[0].apply(&with_password_file(example)?)?;
        Ok(Self { nodes, pair })
    }

    /// Waits until `cygnet why` on the standby names these primaries, in this order.
    fn remembers(&self, service: &str, primaries: &[&str]) -> Result<()> {
        until(LIMIT, &format!("`why` to say {primaries:?}"), || {
            let said = String::from_utf8(self.nodes[1].command(&["why", service])?.stdout)?;
            let mut rows = said.lines().skip(1);
            Ok(primaries.iter().all(|primary| rows.any(|row| row.contains(primary))).then_some(()))
        })
    }

    /// Waits until the checks of both nodes have this result for each server of a service.
    fn agree<const N: usize>(&self, service: &str, states: [&str; N]) -> Result<()> {
        for (node, name) in self.nodes.iter().zip(BALANCERS) {
            // RabbitMQ takes half a minute to start.
            until(LIMIT * 4, &format!("{name} to see the servers of {service} {states:?}"), || {
                let shown = node.get(&format!("/v1/servers?service={service}"))?;
                let servers = shown["servers"].as_array().cloned().unwrap_or_default();
                let seen = servers.iter().take(N).map(|server| &server["check"]["state"]);
                Ok(seen.eq(states.iter()).then_some(()))
            })?;
        }
        Ok(())
    }
}

/// The lab's nodes have plain links, and so cannot store a password in the cluster.
fn with_password_file(example: &str) -> Result<String> {
    let file = format!("{}/db.password", enter::FILES);
    fs::write(&file, CHECK_PASSWORD)?;
    command::run("chmod", &["600", &file])?;
    Ok(example.replace("cluster:db-check", &file))
}

/// Runs a program on a node, and returns its output or its error message.
fn told(node: &str, program: impl AsRef<std::ffi::OsStr>, args: &[&str]) -> Result<String> {
    let Output { stdout, stderr, .. } = in_node(node, program).args(args).output()?;
    Ok(format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr)).trim().to_owned())
}

#[test]
fn a_check_that_logs_in_without_a_password_needs_force() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let _servers = Postgres::replicating()?;
        let all = Deployed::start(pair, POSTGRESQL)?;
        let lb1 = &all.nodes[0];
        all.agree("primary", ["up", "down"])?;
        let running = String::from_utf8(lb1.command(&["config", "show"])?.stdout)?;
        // The network trusts every account but that of the example.
        let text = format!(
            "{running}\n[[service]]\nname = 'open'\nlisten = ['{VIP}:5499']\nservers = ['10.1.0.11:5432']\n\
             check = {{ type = 'postgresql', user = 'postgres', role = 'primary' }}\n"
        );
        let refused = lb1.try_apply(&text)?;
        let why = String::from_utf8_lossy(&refused.stderr);
        ensure!(refused.status.code() == Some(6) && why.contains("from lb1 and lb2"), "{refused:?}");
        ensure!(why.contains("without a password"), "{why}");
        lb1.force_apply(&text)?;
        // The next change makes nothing worse.
        lb1.apply(&text.replace("user = 'postgres'", "user = 'postgres', timeout = '1500ms'"))
    })
}

#[test]
fn a_database_that_trusts_the_nodes_gets_a_warning_until_it_requires_the_password() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let [primary, _replica] = Postgres::replicating()?;
        let all = Deployed::start(pair, POSTGRESQL)?;
        all.agree("primary", ["up", "down"])?;
        let warns = || -> Result<bool> {
            let status = String::from_utf8(all.nodes[0].command(&["status", "-o", "wide"])?.stdout)?;
            Ok(status.contains("logs in at pg1 without a password"))
        };
        let vip = VIP.to_string();
        let log_in =
            || told(CLIENT, "psql", &["-w", "-h", &vip, "-U", "cygnet", "postgres", "-Atc", "SELECT 1"]);
        let rules = primary.data.join("pg_hba.conf");
        let strict = fs::read_to_string(&rules)?;
        for (text, is_open) in [(strict.replace("scram-sha-256", "trust"), true), (strict, false)] {
            fs::write(&rules, text)?;
            primary.control(&["reload"])?;
            until(LIMIT, "the status to show what clients can do", || {
                Ok((warns()? == is_open && (log_in()? == "1") == is_open).then_some(()))
            })?;
        }
        Ok(())
    })
}

#[test]
fn clients_of_redis_follow_the_primary() -> Result<()> {
    enter::once(|| {
        let pair = Pair::build()?;
        let mut servers = Vec::new();
        for (node, address) in MACHINES.into_iter().zip(["10.1.0.11", "10.1.0.12"]) {
            let mut redis = in_node(node, "redis-server");
            redis.args(["--bind", address, "--protected-mode", "no", "--save", "", "--dir", enter::FILES]);
            if node == "backend2" {
                redis.args(["--replicaof", "10.1.0.11", "6379"]);
            }
            servers.push(Process::start(&format!("redis-{node}"), redis)?);
        }
        // The roles are changed by hand here.
        let lines =
            REDIS.lines().filter(|line| !line.starts_with("sentinels") && !line.starts_with("master_name"));
        let all = Deployed::start(pair, &Vec::from_iter(lines).join("\n"))?;
        all.agree("redis", ["up", "down"])?;
        until(LIMIT, "the pair to be well, though a replica gets no clients", || {
            let status = all.nodes[0].command(&["status", "--check"])?;
            Ok(status.status.success().then_some(()))
        })?;
        let vip = VIP.to_string();
        let write = || told(CLIENT, "redis-cli", &["-h", &vip, "set", "key", "value"]);
        ensure!(write()? == "OK", "{}", write()?);

        all.remembers("redis", &["redis1 is the primary"])?;
        told("backend2", "redis-cli", &["-h", "10.1.0.12", "replicaof", "no", "one"])?;
        told("backend1", "redis-cli", &["-h", "10.1.0.11", "replicaof", "10.1.0.12", "6379"])?;
        all.agree("redis", ["down", "up"])?;
        until(LIMIT, "a write through the balancers", || Ok((write()? == "OK").then_some(())))?;
        let role = told("backend2", "redis-cli", &["-h", "10.1.0.12", "get", "key"])?;
        ensure!(role == "value", "{role}");
        // The standby has learnt the primary from the other node.
        all.remembers("redis", &["redis1 is the primary", "redis2 is the primary"])
    })
}

/// A PostgreSQL server, which no root may run.
struct Postgres {
    node: &'static str,
    address: &'static str,
    programs: PathBuf,
    data: PathBuf,
}

impl Postgres {
    fn both() -> Result<[Self; 2]> {
        let folder = Path::new(enter::FILES).join("postgresql");
        fs::create_dir_all(&folder)?;
        command::run("chown", &["postgres", &folder.display().to_string()])?;
        let versions =
            fs::read_dir("/usr/lib/postgresql").context("PostgreSQL is not installed: make deps")?;
        let programs = versions.flatten().map(|entry| entry.path().join("bin"));
        // A client alone has a folder, too.
        let servers = programs.filter(|folder| folder.join("initdb").is_file());
        let newest = servers.max().context("PostgreSQL has no server here: make deps")?;
        let server =
            |node, address| Self { node, address, programs: newest.clone(), data: folder.join(node) };
        Ok([server("backend1", "10.1.0.11"), server("backend2", "10.1.0.12")])
    }

    /// Starts a primary with the table `written`, and its replica.
    fn replicating() -> Result<[Self; 2]> {
        let [one, two] = Self::both()?;
        let data = one.data.display().to_string();
        one.run("initdb", &["-D", &data, "-U", "postgres", "-A", "trust"])?;
        let network = "host all cygnet 10.1.0.0/24 scram-sha-256\nhost all all 10.1.0.0/24 trust\nhost replication all 10.1.0.0/24 trust\n";
        fs::write(one.data.join("pg_hba.conf"), network)?;
        fs::write(one.data.join("postgresql.conf"), "fsync = off\nwal_keep_size = 64\n")?;
        one.control(&["start"])?;
        for line in [
            &format!("CREATE ROLE cygnet LOGIN PASSWORD '{CHECK_PASSWORD}'"),
            "CREATE TABLE written (number int)",
        ] {
            one.run("psql", &["-h", one.address, "-U", "postgres", "-qc", line])?;
        }
        two.run(
            "pg_basebackup",
            &["-h", one.address, "-U", "postgres", "-D", &two.data.display().to_string(), "-c", "fast"],
        )?;
        two.follow(&one)?;
        Ok([one, two])
    }

    /// Runs a program of PostgreSQL as its own user.
    fn run(&self, program: &str, args: &[&str]) -> Result<()> {
        let mut command = in_node(self.node, "setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--"]);
        command.arg(self.programs.join(program)).args(args).current_dir(enter::FILES);
        let log = fs::File::options().create(true).append(true).open(self.log())?;
        let ended = command.stdout(log.try_clone()?).stderr(log).status()?;
        ensure!(ended.success(), "{program} {args:?}: {}", fs::read_to_string(self.log())?);
        Ok(())
    }

    fn log(&self) -> PathBuf {
        Path::new(enter::FILES).join("logs").join(format!("postgresql-{}.log", self.node))
    }

    fn control(&self, args: &[&str]) -> Result<()> {
        let data = self.data.display().to_string();
        let options = format!("-h {} -k ''", self.address);
        self.run("pg_ctl", &[&["-D", &data, "-w", "-o", &options], args].concat())
    }

    /// Starts the server as a replica of `primary`.
    fn follow(&self, primary: &Self) -> Result<()> {
        let settings = format!("primary_conninfo = 'host={} user=postgres'\n", primary.address);
        fs::write(self.data.join("postgresql.auto.conf"), settings)?;
        fs::write(self.data.join("standby.signal"), "")?;
        self.control(&["start"])
    }
}

#[test]
fn writers_to_postgresql_follow_the_primary_and_reach_no_replica() -> Result<()> {
    enter::once(|| {
        ensure!(enter::is_root(), "PostgreSQL needs a user of its own");
        let pair = Pair::build()?;
        let [one, two] = Postgres::replicating()?;
        let all = Deployed::start(pair, POSTGRESQL)?;
        all.agree("primary", ["up", "down"])?;

        let vip = VIP.to_string();
        let write = || {
            let line = "INSERT INTO written VALUES (1)";
            told(CLIENT, one.programs.join("psql"), &["-h", &vip, "-U", "postgres", "-qc", line])
        };
        let (mut primary, mut replica) = (&one, &two);
        // Another client writes all the while.
        let mut writer = in_node(CLIENT, "bash");
        let again = "for _ in $(seq 5000); do $0 -h $1 -U postgres -c 'INSERT INTO written VALUES (2)'; sleep 0.05; done";
        writer.args(["-c", again]).arg(one.programs.join("psql")).arg(&vip);
        let writer = Process::start("writer", writer)?;
        let switches = std::env::var("CYGNET_SWITCHES").ok().and_then(|count| count.parse().ok());
        for _ in 0..switches.unwrap_or(SWITCHES) {
            primary.control(&["stop", "-m", "fast"])?;
            let refused = write()?;
            ensure!(
                refused.contains("connection"),
                "without a primary, nobody is led to a replica: {refused}"
            );
            replica.control(&["promote"])?;
            primary.follow(replica)?;
            (primary, replica) = (replica, primary);
            let is_second = primary.node == MACHINES[1];
            all.agree("primary", if is_second { ["down", "up"] } else { ["up", "down"] })?;
            for _ in 0..10 {
                let answer = write()?;
                ensure!(answer.is_empty(), "{answer}");
            }
        }
        let heard = writer.log();
        ensure!(heard.contains("INSERT 0 1") && !heard.contains("read-only"), "{heard}");
        Ok(())
    })
}

#[test]
fn mariadb_neither_locks_the_balancers_out_nor_logs_them() -> Result<()> {
    const ERRORS_MAX: u32 = 5;
    enter::lab(|| {
        ensure!(enter::is_root(), "the lab needs its own /etc/hosts");
        let pair = Pair::build()?;
        // The server counts only hosts whose name leads back to their address.
        let hosts = Path::new(enter::FILES).join("hosts");
        let names = BALANCERS.map(|node| format!("{} {node}\n", back_address(node))).concat();
        fs::write(&hosts, format!("{} localhost\n{names}", Ipv4Addr::LOCALHOST))?;
        command::run("mount", &["--bind", &hosts.display().to_string(), "/etc/hosts"])?;
        let folder = Path::new(enter::FILES).join("mariadb");
        let (data, socket) = (format!("--datadir={}", folder.display()), folder.join("socket"));
        let common = ["--no-defaults", "--user=root", &data, &format!("--tmpdir={}", enter::FILES)];
        let install = ["--auth-root-authentication-method=normal", "--skip-test-db"];
        command::run("mariadb-install-db", &[&common[..], &install].concat())?;
        command::run("sh", &["-ec", &format!("cd {}; {}", folder.display(), others::CERTIFICATE)])?;
        let mut mariadb = in_node("backend1", "mariadbd");
        mariadb.args(common).arg(format!("--socket={}", socket.display())).args([
            "--bind-address=10.1.0.11",
            "--performance-schema=ON",
            "--log-warnings=4",
            "--ssl-cert=crt",
            "--ssl-key=key",
            &format!("--max-connect-errors={ERRORS_MAX}"),
        ]);
        let server = Process::start("mariadb", mariadb)?;
        let place = socket.display().to_string();
        let sql = |line: &str| {
            told("backend1", "mariadb", &["--no-defaults", "-u", "root", "-S", &place, "-N", "-e", line])
        };
        until(LIMIT, "MariaDB to answer", || Ok((sql("SELECT 1")? == "1").then_some(())))?;
        for host in ["10.1.0.%", "lb1", "lb2"] {
            sql(&format!("CREATE USER 'cygnet'@'{host}' IDENTIFIED BY '{CHECK_PASSWORD}'"))?;
        }
        sql("CREATE USER app")?;

        // The second service has no checks: its port is only knocked at.
        let plain = "[[service]]\nname = \"plain\"\nlisten = [\"192.0.2.100:3307\"]\n\
                     server = [{ name = \"db1\", address = \"10.1.0.11:3306\" }]\n";
        let all = Deployed::start(
            pair,
            &format!("{MARIADB}\n{plain}[defaults.check]\nstandby_interval = \"1s\"\n"),
        )?;
        all.agree("mysql", ["up", "down"])?;
        let said = server.log();
        let checked = || {
            let shown = all.nodes[1].get("/v1/servers?service=mysql")?;
            anyhow::Ok(shown["servers"][0]["check"]["passed"].as_u64())
        };
        until(LIMIT, "more checks than errors are allowed", || {
            Ok(checked()?.filter(|count| *count > 2 * u64::from(ERRORS_MAX)))
        })?;
        let errors = sql("SELECT SUM(sum_connect_errors) FROM performance_schema.host_cache")?;
        ensure!(errors == "0", "errors counted against the balancers: {errors}");
        ensure!(server.log() == said, "{}", server.log());
        let vip = VIP.to_string();
        for port in ["3306", "3307"] {
            let args = ["--no-defaults", "-h", &vip, "-P", port, "-u", "app", "-N", "-e", "SELECT 1"];
            let answer = told(CLIENT, "mariadb", &args)?;
            ensure!(answer == "1", "port {port}: {answer}");
        }

        failing_checks_complete_their_logins(&all, sql)
    })
}

/// Neither a certificate that is not trusted nor an unknown way to log in may count against the balancers.
fn failing_checks_complete_their_logins(all: &Deployed, sql: impl Fn(&str) -> Result<String>) -> Result<()> {
    sql("INSTALL SONAME 'auth_ed25519'; CREATE USER curve IDENTIFIED VIA ed25519 USING PASSWORD('x')")?;
    let distrusting = "user = \"cygnet\"\ntls = { name = \"db.test\" }";
    for (keys, reason) in [(distrusting, "the peer's certificate"), ("user = \"curve\"", "client_ed25519")] {
        // Both nodes try a changed check before it is committed.
        let refusal =
            all.nodes[0].try_apply(&with_password_file(MARIADB)?.replace("user = \"cygnet\"", keys))?.stderr;
        let refusal = String::from_utf8_lossy(&refusal);
        ensure!(refusal.contains(reason), "{refusal}");
    }
    let broken =
        sql("SELECT SUM(count_handshake_errors + count_ssl_errors) FROM performance_schema.host_cache")?;
    ensure!(broken == "0", "logins that broke off: {broken}");
    Ok(())
}

//! Databases that choose their own primary, each through a failover. A writer reconnects all the while and logs the server of each
//! write; sessions to healthy servers must outlast the failover.

use std::time::Duration;

use cygnet_lab::command::Signal;
use cygnet_lab::net::Link;

use super::*;

const PATRONI: &str = include_str!("../../../../examples/patroni/cluster.toml");
const PGBOUNCER: &str = include_str!("../../../../examples/pgbouncer/cluster.toml");
const NODES: [&str; 3] = ["backend1", "backend2", "backend3"];
const ADDRESSES: [&str; 3] = ["10.1.0.11", "10.1.0.12", "10.1.0.13"];
/// Elections and state transfers take long on a busy machine.
const SLOW: Duration = Duration::from_secs(120);
const AS_POSTGRES: &str = "setpriv --reuid=postgres --regid=postgres --clear-groups";

fn with_three_servers() -> Result<Pair> {
    ensure!(enter::is_root(), "the servers have users of their own");
    let mut pair = Pair::build()?;
    pair.lab.add_node(NODES[2], &[Link::new("eth0", "back", &format!("{}/24", ADDRESSES[2]))])?;
    Ok(pair)
}

/// Starts a script on a server's machine, with its address in `$A` and a folder of its own.
fn serve(name: &str, server: usize, script: &str) -> Result<Process> {
    let name = format!("{name}-{}", NODES[server]);
    let folder = Path::new(enter::FILES).join(&name);
    fs::create_dir_all(&folder)?;
    let mut bash = in_node(NODES[server], "bash");
    bash.current_dir(folder).env("A", ADDRESSES[server]).args(["-ec", script]);
    Process::start(&name, bash)
}

/// Runs a command until its output is `expected`.
fn until_prints(node: &str, command: &str, expected: &str) -> Result<()> {
    let mut output = String::new();
    until(SLOW, &format!("{command} to print {expected}"), || {
        output = told(node, "timeout", &["10", "bash", "-c", command])?;
        Ok((output == expected).then_some(()))
    })
    .with_context(|| output)
}

/// A client that sends one statement again and again. Each response names the server.
struct Client(Process);

impl Client {
    /// Opens a connection for each statement.
    fn reconnecting(name: &str, program: &str, statement: &str) -> Result<Self> {
        Self::start(
            name,
            &format!("for _ in $(seq 6000); do timeout 3 {program} <<< \"{statement}\"; sleep 0.1; done"),
        )
    }

    /// Keeps one connection.
    fn session(name: &str, program: &str, statement: &str) -> Result<Self> {
        let session = Self::start(
            name,
            &format!("for _ in $(seq 6000); do echo \"{statement}\"; sleep 0.1; done | {program}"),
        )?;
        session.goes_on()?;
        Ok(session)
    }

    fn start(name: &str, script: &str) -> Result<Self> {
        let mut bash = in_node(CLIENT, "bash");
        bash.args(["-c", script]);
        Process::start(name, bash).map(Self)
    }

    /// The server of each response.
    fn responses(&self) -> Vec<usize> {
        self.0
            .log()
            .lines()
            .filter_map(|line| ADDRESSES.iter().position(|address| line == *address))
            .collect()
    }

    /// The servers that have responded, in turn.
    fn servers(&self) -> Vec<usize> {
        let mut servers = self.responses();
        servers.dedup();
        servers
    }

    /// Waits for some more responses.
    fn goes_on(&self) -> Result<()> {
        let wanted = self.responses().len() + 5;
        until(SLOW, "more responses", || Ok((self.responses().len() >= wanted).then_some(())))
            .with_context(|| self.0.log())
    }

    fn reaches(&self, server: usize) -> Result<()> {
        let what = format!("a response of {}", NODES[server]);
        until(SLOW, &what, || Ok((self.responses().last() == Some(&server)).then_some(())))
            .with_context(|| self.0.log())
    }

    /// Ensures that the session still works, and has never seen an error.
    fn is_unbroken(&self) -> Result<()> {
        self.goes_on()?;
        let log = self.0.log();
        let complete = log.rsplit_once('\n').unwrap_or_default().0;
        ensure!(complete.lines().all(|line| ADDRESSES.contains(&line)) && self.servers().len() == 1, "{log}");
        Ok(())
    }

    /// Ensures that writes went to these servers in turn, and none to a replica.
    fn wrote_to(&self, servers: &[usize]) -> Result<()> {
        self.goes_on()?;
        let log = self.0.log();
        ensure!(self.servers() == servers, "writes went to {:?}: {log}", self.servers());
        ensure!(!log.contains("read-only") && !log.contains("READONLY"), "{log}");
        Ok(())
    }
}

/// Starts a node of Galera after the script `prepare`. Its state transfer does not work as root.
fn start_galera(server: usize, peers: &str, prepare: &str) -> Result<Process> {
    let script = format!(
        "chown nobody .; options=\"--no-defaults --user=nobody --datadir=$PWD/data --tmpdir=$PWD --innodb-log-file-size=4M\"
         {prepare}
         TMPDIR=$PWD exec mariadbd $options --socket=$PWD/socket --pid-file=$PWD/pid --bind-address=$A --skip-name-resolve \
             --innodb-buffer-pool-size=16M --binlog-format=ROW --wsrep-on=ON --wsrep-provider=/usr/lib/galera/libgalera_smm.so \
             --wsrep-cluster-address=gcomm://{peers} --wsrep-node-address=$A --wsrep-provider-options=gcache.size=16M"
    );
    serve("galera", server, &script)
}

#[test]
#[ignore = "make examples-check"]
fn writers_use_one_node_of_galera_through_a_split_a_backup_and_a_drain() -> Result<()> {
    const MARIADB_CLIENT: &str = "mariadb --no-defaults -h 192.0.2.100 -u app --skip-reconnect -nN shop";
    const WRITE: &str = "INSERT INTO written VALUES (NULL, @@wsrep_node_address) RETURNING server;";
    enter::lab(|| {
        let pair = with_three_servers()?;
        let sql = |server: usize, line: &str| {
            format!(
                "mariadb --no-defaults -u root -S {}/galera-{}/socket -N -e \"{line}\"",
                enter::FILES,
                NODES[server]
            )
        };
        let is_synced = |server| {
            until_prints(
                NODES[server],
                &sql(server, "SHOW STATUS LIKE 'wsrep_local_state'"),
                "wsrep_local_state\t4",
            )
        };
        // All nodes begin with a copy of the same data, which spares the slow transfer of a snapshot.
        let mut seed = start_galera(
            0,
            "",
            "mariadb-install-db $options --auth-root-authentication-method=normal --skip-test-db",
        )?;
        is_synced(0)?;
        let schema = format!(
            "CREATE USER 'cygnet'@'10.1.0.%' IDENTIFIED BY '{CHECK_PASSWORD}', app; CREATE DATABASE shop; \
             GRANT ALL ON shop.* TO app; CREATE TABLE shop.written (id SERIAL PRIMARY KEY, server TEXT)"
        );
        until_prints(NODES[0], &sql(0, &schema), "")?;
        seed.stop(SLOW)?;
        let mut servers = vec![start_galera(0, "", "cp -a data ../galera-seed")?];
        is_synced(0)?;
        for server in [1, 2] {
            servers.push(start_galera(server, ADDRESSES[0], "cp -a ../galera-seed data")?);
        }
        [1, 2].into_iter().try_for_each(is_synced)?;
        let all = Deployed::start(pair, MARIADB)?;
        all.agree("mysql", ["up"; 3])?;
        let writer = Client::reconnecting("writer", MARIADB_CLIENT, WRITE)?;
        writer.reaches(0)?;

        all.pair.lab.partition("eth0", NODES[0], NODES[1])?;
        all.pair.lab.partition("eth0", NODES[0], NODES[2])?;
        // The node whose check passes first gets the clients.
        let second = until(SLOW, "a second node", || Ok(writer.servers().get(1).copied()))?;
        all.agree("mysql", ["down", "up", "up"])?;
        let session = Client::session("session", MARIADB_CLIENT, WRITE)?;

        // The first node returns, and gets no client.
        all.pair.lab.heal_partitions()?;
        all.agree("mysql", ["up"; 3])?;
        writer.wrote_to(&[0, second])?;
        session.is_unbroken()?;

        // The second node is a donor for a while, as during a backup. Its session must not write beside the new ones.
        until_prints(NODES[second], &sql(second, "SET GLOBAL wsrep_desync = ON"), "")?;
        writer.reaches(0)?;
        let sessions = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'app'";
        until_prints(NODES[second], &sql(second, sessions), "0")?;
        until_prints(NODES[second], &sql(second, "SET GLOBAL wsrep_desync = OFF"), "")?;
        all.agree("mysql", ["up"; 3])?;
        writer.wrote_to(&[0, second, 0])?;
        until(SLOW, "the pair to be well", || {
            Ok(all.nodes[0].command(&["status", "--check"])?.status.success().then_some(()))
        })?;

        all.nodes[0].json(&["server", "drain", "mysql", "db1"])?;
        writer.reaches(1)?;
        all.nodes[0].json(&["server", "ready", "mysql", "db1"])?;
        writer.wrote_to(&[0, second, 0, 1])
    })
}

const ETCD: &str = "exec etcd --data-dir data --listen-client-urls http://$A:2379 --advertise-client-urls http://$A:2379 \
                        --unsafe-no-fsync";
const PATRONI_MEMBER: &str = r#"cat > patroni.yml <<END
scope: lab
name: pg${A: -1}
restapi: { listen: "$A:8008", connect_address: "$A:8008" }
etcd3: { host: "10.1.0.13:2379" }
watchdog: { mode: "off" }
bootstrap:
  dcs: { ttl: 20, loop_wait: 2, retry_timeout: 8 }
postgresql:
  listen: $A:5432
  connect_address: $A:5432
  data_dir: $PWD/data
  bin_dir: $(dirname /usr/lib/postgresql/*/bin/initdb | tail -n 1)
  pgpass: $PWD/pgpass
  basebackup: { checkpoint: fast }
  authentication: { superuser: { username: postgres }, replication: { username: postgres } }
  parameters: { fsync: "off", shared_buffers: 16MB, unix_socket_directories: "$PWD" }
  pg_hba: ["local all all trust", "host all all all trust", "host replication all all trust"]
END
chown postgres ."#;
/// A plain HTTP check of the same API must find the primary, too.
const BY_HTTP: &str = r#"[[service]]
name = "by-http"
listen = ["192.0.2.100:5434"]
min_usable = 1
when_none = "refuse"
check = { type = "http", path = "/primary", expect = 200, interval = "1s", on_down = "close" }
server = [
  { name = "pg1", address = "10.1.0.11:5432", check_port = 8008 },
  { name = "pg2", address = "10.1.0.12:5432", check_port = 8008 },
  { name = "pg3", address = "10.1.0.13:5432", check_port = 8008 },
]"#;

#[test]
#[ignore = "make examples-check"]
fn writers_follow_patroni_through_a_switchover_and_a_crash() -> Result<()> {
    const WRITE: &str = "INSERT INTO written VALUES (1) RETURNING inet_server_addr();";
    let psql = |port: u16| format!("psql -h 192.0.2.100 -p {port} -U postgres -qAt");
    enter::lab(|| {
        let pair = with_three_servers()?;
        let _etcd = serve("etcd", 2, ETCD)?;
        let mut members = Vec::new();
        for (server, role) in ["primary", "replica", "replica"].into_iter().enumerate() {
            members.push(serve(
                "patroni",
                server,
                &format!("{PATRONI_MEMBER}\nexec {AS_POSTGRES} patroni patroni.yml"),
            )?);
            let status = format!("curl -so /dev/null -w %{{http_code}} {}:8008/{role}", ADDRESSES[server]);
            until_prints(NODES[server], &status, "200")?;
        }
        // Both readers have one address, so its hash would put them on the same replica.
        let example = PATRONI.replace("source-hash", "round-robin");
        let all = Deployed::start(pair, &format!("{example}\n{BY_HTTP}"))?;
        all.agree("replicas", ["down", "up", "up"])?;
        all.agree("by-http", ["up", "down", "down"])?;
        until_prints(CLIENT, &format!("{} -c 'CREATE TABLE written (number int)'", psql(5432)), "")?;
        until(SLOW, "the pair to be well", || {
            Ok(all.nodes[0].command(&["status", "--check"])?.status.success().then_some(()))
        })?;
        let writer = Client::reconnecting("writer", &psql(5432), WRITE)?;
        let by_http = Client::reconnecting("by-http", &psql(5434), WRITE)?;
        // One on each replica.
        let reader = |name| Client::session(name, &psql(5433), "SELECT inet_server_addr();");
        let readers = [reader("reader1")?, reader("reader2")?];
        let on_third =
            readers.iter().find(|reader| reader.servers() == [2]).context("no reader on the third server")?;
        writer.reaches(0)?;
        by_http.reaches(0)?;

        let switchover = r#"{"leader": "pg1", "candidate": "pg2"}"#;
        // Patroni refuses it until the candidate has published its state.
        until(SLOW, "Patroni to switch over", || {
            told(NODES[0], "curl", &["-s", "-d", switchover, "10.1.0.11:8008/switchover"])?;
            let leader = told(NODES[1], "curl", &["-sf", "10.1.0.12:8008/leader"])?;
            Ok((!leader.is_empty()).then_some(()))
        })?;
        writer.reaches(1)?;
        by_http.reaches(1)?;
        all.agree("replicas", ["up", "down", "up"])?;
        on_third.is_unbroken()?;
        // A server that has lost its role loses its sessions.
        until(SLOW, "the session on the promoted replica to end", || {
            Ok(readers
                .iter()
                .any(|reader| reader.0.log().contains("connection to server was lost"))
                .then_some(()))
        })?;

        // Patroni stops first, so that it does not restart its PostgreSQL, which is not its child.
        members[1].signal(Signal::Kill)?;
        let data = format!("{}/patroni-{}/data", enter::FILES, NODES[1]);
        let postmaster = fs::read_to_string(format!("{data}/postmaster.pid"))?;
        let postmaster = postmaster.lines().next().unwrap_or_default().parse()?;
        let _ = command::signal(Signal::Kill, &[vec![postmaster], command::descendants(postmaster)].concat());
        let successor = until(SLOW, "a third primary", || Ok(writer.servers().get(2).copied()))?;
        by_http.reaches(successor)?;
        writer.wrote_to(&[0, 1, successor])?;
        if successor != 2 {
            on_third.is_unbroken()?;
        }
        // Without the state in the body, the leader lock alone decides, and a write may meet a replica that is about to be promoted.
        ensure!(by_http.servers() == [0, 1, successor], "{}", by_http.0.log());
        let log = members[2].log();
        ensure!(!log.contains("BrokenPipeError") && !log.contains("ConnectionResetError"), "{log}");
        Ok(())
    })
}

#[test]
#[ignore = "make examples-check"]
fn writers_follow_the_primary_behind_pgbouncer_and_a_full_one_keeps_its_sessions() -> Result<()> {
    const POOLER: &str = r#"printf '"cygnet" "%s"\n"postgres" "app"\n' "$PASSWORD" > users
printf '%s\n' '[databases]' "shop = host=$A dbname=postgres" '[pgbouncer]' "listen_addr = $A" 'unix_socket_dir =' \
    'auth_type = md5' 'auth_file = users' 'pool_mode = transaction' 'max_client_conn = 10' 'server_login_retry = 1' > ini"#;
    const PSQL: &str = "env PGPASSWORD=app psql -h 192.0.2.100 -p 6432 -U postgres -qAt shop";
    const WRITE: &str = "INSERT INTO written VALUES (1) RETURNING inet_server_addr();";
    enter::lab(|| {
        let pair = with_three_servers()?;
        let [one, two] = Postgres::replicating()?;
        let script = format!("PASSWORD='{CHECK_PASSWORD}'\n{POOLER}\nexec {AS_POSTGRES} pgbouncer ini");
        let _poolers = [serve("pgbouncer", 0, &script)?, serve("pgbouncer", 1, &script)?];
        let all =
            Deployed::start(pair, &PGBOUNCER.replace("/etc/cygnet/check.password", "cluster:db-check"))?;
        all.agree("primary", ["up", "down"])?;
        let writer = Client::reconnecting("writer", PSQL, WRITE)?;
        writer.reaches(0)?;

        // The server's PgBouncer continues to accept clients.
        one.control(&["stop", "-m", "fast"])?;
        two.control(&["promote"])?;
        writer.reaches(1)?;
        let session = Client::session("session", PSQL, WRITE)?;
        one.follow(&two)?;
        all.agree("primary", ["down", "up"])?;

        let crowd = "for _ in $(seq 10); do exec {client}<>/dev/tcp/$A/6432; done; exec sleep 600";
        let crowd = serve("crowd", 1, crowd)?;
        for node in &all.nodes {
            let check =
                || anyhow::Ok(node.get("/v1/servers?service=primary")?["servers"][1]["check"].clone());
            until(SLOW, "the server to be full", || {
                Ok(check()?["reason"].as_str().filter(|reason| reason.contains("max_client_conn")).map(drop))
            })?;
            let count = || check()?["passed"].as_u64().context("no count of checks");
            let before = count()?;
            until(SLOW, "more checks than `fall`", || Ok((count()? > before + 3).then_some(())))?;
        }
        drop(crowd);
        writer.wrote_to(&[0, 1])?;
        session.is_unbroken()
    })
}

#[test]
#[ignore = "make examples-check"]
fn writers_stay_with_the_sentinel_primary_when_the_old_primary_returns() -> Result<()> {
    const SERVER: &str = "touch $A; exec redis-server $PWD/$A --bind $A --protected-mode no --save '' --repl-diskless-sync-delay 0";
    const SENTINEL: &str = "printf '%s\\n' \"bind $A\" 'protected-mode no' 'sentinel monitor main 10.1.0.11 6379 2' \
                            'sentinel down-after-milliseconds main 3000' 'sentinel failover-timeout main 10000' > conf
                            exec redis-sentinel $PWD/conf";
    const CLI: &str = "redis-cli -h 192.0.2.100";
    /// Writes, and returns the address of the server.
    const WRITE: &str = "EVAL 'redis.call([[incr]], [[n]]) return redis.call([[info]]):match([[config_file:.-/(10[%d.]+)]])' 0";
    /// `redis-cli` would reconnect silently.
    const SOCKET: &str = "{ exec 3<>/dev/tcp/192.0.2.100/6379; \
                          while read -r line; do echo \"$line\" >&3; read -r _ <&3 && read -r line <&3 || { echo closed; exit; }; \
                          echo \"${line%?}\"; done; }";
    enter::lab(|| {
        let pair = with_three_servers()?;
        let mut first = serve("redis", 0, SERVER)?;
        let _second = serve("redis", 1, &format!("{SERVER} --replicaof 10.1.0.11 6379"))?;
        until_prints(NODES[1], "redis-cli -h 10.1.0.12 role | sed -n 4p", "connected")?;
        let _sentinels = [0, 1, 2]
            .map(|server| serve("sentinel", server, SENTINEL))
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        for address in ADDRESSES {
            let known =
                format!("redis-cli -h {address} -p 26379 info sentinel | grep -o 'slaves=1,sentinels=3'");
            until_prints(NODES[2], &known, "slaves=1,sentinels=3")?;
        }
        let all = Deployed::start(pair, REDIS)?;
        all.agree("redis", ["up", "down"])?;
        let writer = Client::reconnecting("writer", CLI, WRITE)?;
        writer.reaches(0)?;

        first.kill()?;
        writer.reaches(1)?;
        let session = Client::session("session", SOCKET, WRITE)?;
        let _first = serve("redis", 0, SERVER)?;
        until_prints(NODES[0], "redis-cli -h 10.1.0.11 role | head -n 1", "master")?;
        until_prints(NODES[0], "redis-cli -h 10.1.0.11 role | sed -n 4p", "connected")?;
        all.agree("redis", ["down", "up"])?;
        writer.wrote_to(&[0, 1])?;
        session.is_unbroken()?;

        // In a planned failover the former primary stays one for seconds, but the writers leave it before.
        until_prints(NODES[2], "redis-cli -h 10.1.0.13 -p 26379 sentinel failover main", "OK")?;
        writer.reaches(0)?;
        let role = told(NODES[1], "redis-cli", &["-h", ADDRESSES[1], "role"])?;
        ensure!(role.starts_with("master"), "the writers have waited for the demotion: {role}");
        writer.wrote_to(&[0, 1, 0])
    })
}

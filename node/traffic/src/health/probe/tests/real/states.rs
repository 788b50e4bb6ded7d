//! Real servers in states in which they respond, but cannot serve, or the other way round.

use super::*;

const MARIADB: &str = "/usr/sbin/mariadbd";
const POSTGRES: &str = "/usr/lib/postgresql/15/bin/postgres";
const REDIS: &str = "/usr/bin/redis-server";
const AS_POSTGRES: &str = "setpriv --reuid=postgres --regid=postgres --clear-groups";

impl Server {
    fn target(&self, asked: ProtocolCheck) -> Target {
        target(self.address, CheckKind::Protocol(asked), TEST_TIMEOUT)
    }

    /// Runs a script against the server until it succeeds.
    async fn run(&self, text: &str) {
        let began = Instant::now();
        while !script(text, self.directory.path(), self.address.port()).status().unwrap().success() {
            assert!(began.elapsed() < START, "{}", self.log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Checks until the outcome, as `Debug` writes it, begins with `expected`.
    async fn becomes(&self, target: &Target, expected: &str) {
        let began = Instant::now();
        loop {
            let outcome = format!("{:?}", probe(target).await);
            if outcome.starts_with(expected) {
                return;
            }
            assert!(began.elapsed() < START, "{outcome} instead of {expected}\n{}", self.log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn login(protocol: ServerProtocol, user: &str, role: Role) -> ProtocolCheck {
    ProtocolCheck { user: Some(user.to_owned()), role, ..ProtocolCheck::new(protocol) }
}

fn with_password(target: Target, password: &str) -> Target {
    Target { password: Some(Password::of_file(password.as_bytes()).unwrap()), ..target }
}

#[tokio::test]
async fn a_galera_node_passes_only_while_it_is_synced() {
    let prepare = "mariadb-install-db --no-defaults --user=root --datadir=$DIR/data --innodb-log-file-size=4M \
                   --auth-root-authentication-method=normal --skip-test-db";
    let group = listening().await.1;
    let run = format!(
        "exec mariadbd --no-defaults --user=root --datadir=$DIR/data --socket=$DIR/socket --port=$PORT \
         --bind-address=127.0.0.1 --skip-name-resolve --innodb-log-file-size=4M --binlog-format=ROW --wsrep-on=ON \
         --wsrep-provider=/usr/lib/galera/libgalera_smm.so --wsrep-cluster-address=gcomm:// --wsrep-node-address={group} \
         --wsrep-provider-options='gcache.size=4M;gmcast.listen_addr=tcp://{group}'"
    );
    let server = Server::start(MARIADB, prepare, &run).await;
    let sql = async |line: &str| {
        server.run(&format!("mariadb --no-defaults -u root -S $DIR/socket -e \"{line}\"")).await;
    };
    sql("CREATE USER cygnet").await;
    let check = server.target(login(ServerProtocol::MySql, "cygnet", Role::Primary));
    server.becomes(&check, "MultiPrimary").await;
    for (statement, expected) in [
        ("SET GLOBAL wsrep_reject_queries = ALL", "NotReady(\"rejects queries"),
        ("SET GLOBAL wsrep_reject_queries = NONE", "MultiPrimary"),
        ("SET GLOBAL wsrep_desync = ON", "Starting(\"is not synced with its Galera cluster (Donor/Desynced)"),
        ("SET GLOBAL wsrep_desync = OFF", "MultiPrimary"),
        ("SET GLOBAL read_only = ON", "OtherRole"),
        ("SET GLOBAL read_only = OFF", "MultiPrimary"),
        ("ALTER USER cygnet WITH MAX_CONNECTIONS_PER_HOUR 1", "Full(\"error 1226"),
        ("ALTER USER cygnet WITH MAX_CONNECTIONS_PER_HOUR 0", "MultiPrimary"),
        ("SET GLOBAL wsrep_cluster_address = ''", "NotReady(\"has lost its Galera cluster"),
    ] {
        sql(statement).await;
        server.becomes(&check, expected).await;
    }
}

#[tokio::test]
async fn postgresql_and_pgbouncer_are_detected_as_full_starting_or_down() {
    let prepare = format!(
        "chown postgres $DIR; cd $DIR; {AS_POSTGRES} /usr/lib/postgresql/15/bin/initdb -D data -N -A trust -E UTF8
         printf '%s\\n' 'host all cygnet all scram-sha-256' 'host all all all trust' > data/pg_hba.conf
         echo \"CREATE USER cygnet PASSWORD 'm²x'; CREATE USER app; CREATE USER limited CONNECTION LIMIT 0\" |
             {AS_POSTGRES} {POSTGRES} --single -D data postgres"
    );
    let run =
        |data: &str| format!("cd $DIR; exec {AS_POSTGRES} {POSTGRES} -D {data} -h 127.0.0.1 -p $PORT -k ''");
    let server = Server::start(POSTGRES, &prepare, &run("data")).await;
    let asked = |user, role| login(ServerProtocol::PostgreSql, user, role);
    server.becomes(&with_password(server.target(asked("cygnet", Role::Primary)), "m²x"), "Passed").await;
    server.becomes(&server.target(asked("app", Role::Replica)), "OtherRole").await;
    server.becomes(&server.target(asked("limited", Role::Primary)), "Full").await;

    let pool = format!(
        "chown postgres $DIR; echo '\"app\" \"\"' > $DIR/users
         printf '%s\\n' '[databases]' 'shop = host=127.0.0.1 port={} dbname=postgres' '[pgbouncer]' 'listen_addr = 127.0.0.1' \
             \"listen_port = $PORT\" 'unix_socket_dir =' 'auth_type = trust' \"auth_file = $DIR/users\" 'admin_users = app' \
             'max_client_conn = 2' > $DIR/ini",
        server.address.port()
    );
    let pooler = Server::start(
        "/usr/sbin/pgbouncer",
        &pool,
        &format!("exec {AS_POSTGRES} /usr/sbin/pgbouncer $DIR/ini"),
    )
    .await;
    let of = |database: &str, role| {
        pooler.target(ProtocolCheck { database: Some(database.to_owned()), ..asked("app", role) })
    };
    pooler.becomes(&of("shop", Role::Primary), "Passed").await;
    pooler.becomes(&of("pgbouncer", Role::Any), "Passed").await;
    let unnamed = failed(probe(&pooler.target(asked("app", Role::Primary))).await);
    assert_eq!(unnamed, "no such database: postgres (`database` names another one)");
    let clients = [TcpStream::connect(pooler.address).await, TcpStream::connect(pooler.address).await];
    pooler.becomes(&of("shop", Role::Any), "Full").await;
    drop(clients);
    pooler.becomes(&of("shop", Role::Any), "Passed").await;

    // The pooler still completes logins when its server is gone.
    server.run(&format!("{AS_POSTGRES} /usr/lib/postgresql/15/bin/pg_ctl -D $DIR/data stop")).await;
    let check = of("shop", Role::Any);
    let check = Target { check: Arc::new(Check { timeout: SHORT, ..(*check.check).clone() }), ..check };
    failed(probe(&check).await);

    let data = server.directory.path().join("data").display().to_string();
    let cold = format!("{} -c hot_standby=off", run(&data));
    let standby = Server::start(POSTGRES, &format!("touch {data}/standby.signal"), &cold).await;
    standby.becomes(&standby.target(asked("app", Role::Any)), "Starting").await;
}

async fn redis(prepare: &str, options: &str) -> Server {
    let run = format!(
        "exec redis-server --bind 127.0.0.1 --port $PORT --save '' --dir $DIR --repl-diskless-sync-delay 0 {options}"
    );
    Server::start(REDIS, prepare, &run).await
}

#[tokio::test]
async fn a_replica_of_redis_passes_once_it_has_synced_and_also_without_its_primary() {
    let primary = redis("true", "--requirepass new").await;
    let options = "--masterauth old --user limited on '>secret' +ping +role";
    let replica = redis("true", &format!("--replicaof 127.0.0.1 {} {options}", primary.address.port())).await;
    let check = |role| replica.target(ProtocolCheck { role, ..ProtocolCheck::new(ServerProtocol::Redis) });
    // This account may not run INFO.
    let limited =
        with_password(replica.target(login(ServerProtocol::Redis, "limited", Role::Replica)), "secret");
    let all_become = async |expected| {
        for target in [&check(Role::Replica), &check(Role::Any), &limited] {
            replica.becomes(target, expected).await;
        }
        let for_writers = probe(&check(Role::Primary)).await;
        assert_eq!(for_writers, CheckOutcome::OtherRole("it is a replica".to_owned()));
    };
    all_become("Starting(\"has not synced").await;
    replica.run("redis-cli -p $PORT config set masterauth new").await;
    all_become("Passed").await;
    drop(primary);
    replica.run("redis-cli -p $PORT info replication | grep -q master_link_status:down").await;
    all_become("Passed").await;
    replica.run("redis-cli -p $PORT config set replica-serve-stale-data no").await;
    all_become("Starting(\"MASTERDOWN").await;
}

#[tokio::test]
async fn redis_is_detected_as_loading_full_or_without_a_role() {
    let check = |server: &Server, role| {
        server.target(ProtocolCheck { role, ..ProtocolCheck::new(ServerProtocol::Redis) })
    };
    let server = redis("true", "--rename-command ROLE ''").await;
    let any = check(&server, Role::Any);
    passed(&probe(&any).await);
    passed(&probe(&any).await);
    server.run("redis-cli -p $PORT info errorstats | grep -q 'ERR:count=1.$'").await;
    passed(&probe(&check(&server, Role::Primary)).await);
    let fill = "for n = 1, 4000 do redis.call('set', n, string.rep(n, 20)) end";
    server.run(&format!("redis-cli -p $PORT eval \"{fill}\" 0; redis-cli -p $PORT save")).await;
    let mut client = TcpStream::connect(server.address).await.unwrap();
    client.write_all(b"CONFIG SET maxclients 1\r\n").await.unwrap();
    server.becomes(&any, "Full").await;

    let copy = format!("cp {}/dump.rdb $DIR", server.directory.path().display());
    let loading = redis(&copy, "--key-load-delay 20000 --loading-process-events-interval-bytes 1024").await;
    loading.becomes(&check(&loading, Role::Primary), "Starting(\"LOADING").await;
}

#[tokio::test]
async fn a_resolver_without_a_route_passes_and_a_name_needs_an_address() {
    let prepare = r#"cd $DIR
printf '$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 127.0.0.1\nsix AAAA ::1\ntext TXT x\n' > zone
printf '. 60 NS ns.test.\nns.test. 60 A 127.0.0.2\n' > hints
cat > conf <<END
options { directory "$DIR"; listen-on port $PORT { 127.0.0.1; }; listen-on-v6 { none; }; port $PORT;
          dnssec-validation no; pid-file none; session-keyfile none; };
controls { };
zone "." { type hint; file "hints"; };
zone "test" { type primary; file "zone"; notify no; };
END"#;
    let server = Server::start("/usr/sbin/named", prepare, "exec /usr/sbin/named -g -n 1 -c $DIR/conf").await;
    for datagrams in [true, false] {
        for (query, expected) in [
            (None, "Passed"),
            (Some("ns.test"), "Passed"),
            (Some("six.test"), "Passed"),
            (Some("test"), "Passed"),
            (Some("text.test"), "Failed(\"returns no address for text.test"),
            (Some("none.test"), "Failed(\"does not know"),
        ] {
            let asked = ProtocolCheck {
                datagrams,
                query: query.map(str::to_owned),
                ..ProtocolCheck::new(ServerProtocol::Dns)
            };
            server.becomes(&server.target(asked), expected).await;
        }
    }
}

/// A Sentinel that monitors `primary` as `main`, and has seen `epoch` failovers.
async fn sentinel(primary: &Server, epoch: u32, options: &str) -> Server {
    let port = primary.address.port();
    let file = format!(
        "printf '%s\\n' 'sentinel monitor main 127.0.0.1 {port} 9' 'sentinel config-epoch main {epoch}' > $DIR/conf"
    );
    let run =
        format!("exec redis-server $DIR/conf --sentinel --bind 127.0.0.1 --port $PORT --dir $DIR {options}");
    Server::start(REDIS, &file, &run).await
}

#[tokio::test]
async fn the_sentinel_with_the_newest_epoch_confirms_a_primary_and_silent_ones_fail_no_check() {
    let (old, new) = (redis("true", "").await, redis("true", "").await);
    let (behind, current) = (sentinel(&old, 1, "").await, sentinel(&new, 2, "").await);
    let (_silent, silent) = listening().await;
    let check = |server: &Server, name: &str, sentinels: &[SocketAddr]| {
        let (sentinels, master_name) =
            (sentinels.iter().copied().map(Endpoint::Inet).collect(), Some(name.to_owned()));
        server.target(ProtocolCheck {
            role: Role::Primary,
            sentinels,
            master_name,
            ..ProtocolCheck::new(ServerProtocol::Redis)
        })
    };
    let (all, began) = ([silent, behind.address, current.address], Instant::now());
    let reason = format!("the Sentinels report {} as the primary", new.address);
    assert_eq!(probe(&check(&old, "main", &all)).await, CheckOutcome::Superseded(reason));
    passed(&probe(&check(&new, "main", &all)).await);
    assert!(began.elapsed() < TEST_TIMEOUT, "a majority is enough");

    let locked = sentinel(&new, 2, "--requirepass secret").await;
    for (name, at, reason) in [
        ("other", &current, "No such master"),
        ("main", &new, "unknown command"),
        ("main", &locked, "requires a login"),
    ] {
        let target = check(&old, name, &[at.address]);
        passed(&probe(&target).await);
        assert!(target.memory.sentinel_failure().unwrap().contains(reason), "{:?}", target.memory);
    }
    old.run("redis-cli -p $PORT config set requirepass secret").await;
    old.becomes(&with_password(check(&old, "main", &[locked.address]), "secret"), "Superseded").await;
}

#[derive(Debug)]
struct Localhost;

impl HostLookup for Localhost {
    fn addresses(&self, name: &str) -> Pin<Box<dyn Future<Output = Lookup> + Send>> {
        assert_eq!(name, "localhost");
        Box::pin(async { Ok(vec![[127, 0, 0, 1].into()]) })
    }
}

#[tokio::test]
async fn a_sentinel_can_have_a_name_and_its_own_login_and_can_report_a_name() {
    use cygnet_config::model::{HostName, SecretSource};

    let (old, new) = (redis("true", "").await, redis("true", "").await);
    let file = format!(
        "printf '%s\\n' 'sentinel resolve-hostnames yes' 'sentinel announce-hostnames yes' 'user default off' \
         'user watch on >secret +@all' 'sentinel monitor main localhost {} 9' > $DIR/conf",
        new.address.port()
    );
    let run = "exec redis-server $DIR/conf --sentinel --bind 127.0.0.1 --port $PORT --dir $DIR";
    let sentinel = Server::start(REDIS, &file, run).await;
    let name = HostName { name: "localhost".to_owned(), port: Some(sentinel.address.port()) };
    let [of_old, of_new] = [&old, &new].map(|server| {
        let mut target = server.target(ProtocolCheck {
            role: Role::Primary,
            sentinels: vec![Endpoint::Named(name.clone())],
            master_name: Some("main".to_owned()),
            sentinel_user: Some("watch".to_owned()),
            ..ProtocolCheck::new(ServerProtocol::Redis)
        });
        Arc::make_mut(&mut target.check).sentinel_password = Some(SecretSource::Cluster("watch".to_owned()));
        target.sentinels.password = Password::of_file(b"secret").ok();
        target.sentinels.lookup = Some(Arc::new(Localhost));
        target
    });
    let reason = format!("the Sentinels report localhost:{} as the primary", new.address.port());
    assert_eq!(probe(&of_old).await, CheckOutcome::Superseded(reason));
    passed(&probe(&of_new).await);
    assert_eq!(of_new.memory.sentinel_failure(), None);
}

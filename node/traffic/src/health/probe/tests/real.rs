//! Logins to real servers, as Debian has them. None of them may have a line about a check that passed in its log.

mod states;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cygnet_config::model::Role;
use tempfile::TempDir;

use super::*;

/// How long a server may take to start.
const START: Duration = Duration::from_secs(60);
const PASSWORD: &str = "s3cret, with 'quotes'";

/// A server that runs, and ends with its test.
struct Server {
    directory: TempDir,
    address: SocketAddr,
    process: Child,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A script, with the directory, the port and the password of a server filled in.
fn script(text: &str, directory: &Path, port: u16) -> Command {
    let mut command = Command::new("sh");
    let log = fs::File::options().create(true).append(true).open(directory.join("log")).unwrap();
    let own = directory.to_str().unwrap();
    command.args(["-euc", text]).env("DIR", own).env("PORT", port.to_string()).env("PASSWORD", PASSWORD);
    // A starting MariaDB deletes all temporary tables in this directory, also those of other servers.
    command.env("TMPDIR", own);
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
    command
}

impl Server {
    /// Starts a server. The last command of `run` becomes the server (`exec`).
    async fn start(program: &str, prepare: &str, run: &str) -> Self {
        assert!(Path::new(program).exists(), "there is no {program}: make deps");
        let directory = TempDir::new().unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let (listener, address) = listening().await;
        drop(listener);
        let prepared = script(prepare, directory.path(), address.port()).status().unwrap();
        let log = || fs::read_to_string(directory.path().join("log")).unwrap();
        assert!(prepared.success(), "{}", log());
        let process = script(run, directory.path(), address.port()).spawn().unwrap();
        let mut server = Self { directory, address, process };
        let began = Instant::now();
        while TcpStream::connect(address).await.is_err() {
            let lives = server.process.try_wait().unwrap().is_none();
            assert!(lives && began.elapsed() < START, "{}", server.log());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        server
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    async fn run_check(
        &self,
        protocol: ServerProtocol,
        user: &str,
        password: Option<&str>,
        role: Role,
    ) -> CheckOutcome {
        self.ask_over(None, protocol, user, password, role).await
    }

    /// Over TLS that begins in the protocol, if this is given.
    async fn ask_over(
        &self,
        tls: Option<&TlsConnect>,
        protocol: ServerProtocol,
        user: &str,
        password: Option<&str>,
        role: Role,
    ) -> CheckOutcome {
        let asked = ProtocolCheck { user: Some(user.to_owned()), role, ..ProtocolCheck::new(protocol) };
        let mut target = target(self.address, CheckKind::Protocol(asked), TEST_TIMEOUT);
        target.password = password.map(|password| Password::of_file(password.as_bytes()).unwrap());
        if let Some(tls) = tls {
            target.tls = Some(Ok(ClientContext::new(tls).unwrap()));
            target.check = Arc::new(Check { tls: Some(tls.clone()), ..(*target.check).clone() });
        }
        probe(&target).await
    }

    /// Waits until the server's log is quiet, and returns what was added since `before`.
    async fn told_since(&self, before: &str) -> String {
        tokio::time::sleep(SHORT * 2).await;
        self.log()[before.len()..].to_owned()
    }
}

fn passed(outcome: &CheckOutcome) {
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
}

/// Checks a server that accepts connections but never responds, because it is stopped.
async fn hangs(server: &Server, protocol: ServerProtocol) {
    let signal = |name: &str| {
        let sent = Command::new("kill").args([name, &server.process.id().to_string()]).status();
        assert!(sent.unwrap().success());
    };
    signal("-STOP");
    // One of the server's threads may still be running on another CPU.
    let threads = format!("/proc/{}/task", server.process.id());
    let runs = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| !stat.contains(") T "))
    };
    while fs::read_dir(&threads).unwrap().flatten().any(runs) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let asked = ProtocolCheck { user: Some("cygnet".to_owned()), ..ProtocolCheck::new(protocol) };
    let outcome = probe(&target(server.address, CheckKind::Protocol(asked), SAFE_TIMEOUT)).await;
    signal("-CONT");
    assert_eq!(failed(outcome), "no answer within 1s");
}

const CERTIFICATE: &str = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=db.test -keyout $DIR/key -out $DIR/crt \
     -addext subjectAltName=DNS:db.test 2>/dev/null; chmod 600 $DIR/key";

fn trusting(server: &Server) -> TlsConnect {
    let authorities = Some(server.directory.path().join("crt"));
    TlsConnect { name: Some("db.test".to_owned()), authorities, ..TlsConnect::default() }
}

#[tokio::test]
async fn a_check_logs_in_to_mariadb_with_its_password() {
    let prepare = format!(
        "{CERTIFICATE}; mariadb-install-db --no-defaults --user=root --datadir=$DIR/data \
         --auth-root-authentication-method=normal
         echo \"CREATE USER 'cygnet'@'127.0.0.1' IDENTIFIED BY 's3cret, with ''quotes''';\" > $DIR/sql
         echo \"CREATE USER 'tls'@'127.0.0.1' IDENTIFIED BY 's3cret, with ''quotes''' REQUIRE SSL;\" >> $DIR/sql"
    );
    let run = "exec mariadbd --no-defaults --user=root --datadir=$DIR/data --socket=$DIR/socket --port=$PORT \
               --bind-address=127.0.0.1 --init-file=$DIR/sql --skip-name-resolve --log-warnings=4 \
               --ssl-cert=$DIR/crt --ssl-key=$DIR/key";
    let server = Server::start("/usr/sbin/mariadbd", &prepare, run).await;
    let run_check =
        async |user, password, role| server.run_check(ServerProtocol::MySql, user, password, role).await;
    let before = server.told_since("").await;
    for _ in 0..3 {
        passed(&run_check("cygnet", Some(PASSWORD), Role::Primary).await);
    }
    let tls = trusting(&server);
    let secured = server.ask_over(Some(&tls), ServerProtocol::MySql, "tls", Some(PASSWORD), Role::Any).await;
    passed(&secured);
    assert_eq!(server.told_since(&before).await, "", "it has a line about checks that passed");
    let stranger = TlsConnect { name: Some("other.test".to_owned()), ..tls };
    let misnamed =
        server.ask_over(Some(&stranger), ServerProtocol::MySql, "tls", Some(PASSWORD), Role::Any).await;
    assert!(failed(misnamed).to_lowercase().contains("hostname mismatch"));
    for (user, password) in [("cygnet", Some("wrong")), ("cygnet", None), ("tls", Some(PASSWORD))] {
        let reason = failed(run_check(user, password, Role::Any).await);
        assert!(reason.starts_with("error 1045: Access denied for user"), "{reason}");
    }
    hangs(&server, ServerProtocol::MySql).await;
}

#[tokio::test]
async fn a_check_logs_in_to_postgresql_with_its_password() {
    let prepare = format!(
        "{CERTIFICATE}; chown -R postgres $DIR; cd $DIR; printf '%s\\n' \"$PASSWORD\" > pw
         as='setpriv --reuid=postgres --regid=postgres --clear-groups'; bin=/usr/lib/postgresql/15/bin
         $as $bin/initdb -D $DIR/data -A scram-sha-256 --pwfile=pw
         printf \"%s\\n\" \"host all old all md5\" \"hostssl all tls all password\" \"host all tls all reject\" \
             \"host all all all scram-sha-256\" > data/pg_hba.conf
         printf \"SET password_encryption = 'md5'; CREATE USER old PASSWORD 's3cret, with ''quotes''';
             SET password_encryption = 'scram-sha-256'; CREATE USER tls PASSWORD 's3cret, with ''quotes''';\n\" |
             $as $bin/postgres --single -D $DIR/data postgres"
    );
    let run = "cd $DIR; exec setpriv --reuid=postgres --regid=postgres --clear-groups \
               /usr/lib/postgresql/15/bin/postgres -D $DIR/data -h 127.0.0.1 -p $PORT -k $DIR \
               -c ssl=on -c ssl_cert_file=$DIR/crt -c ssl_key_file=$DIR/key";
    let program = "/usr/lib/postgresql/15/bin/postgres";
    let server = Server::start(program, &prepare, run).await;
    let run_check =
        async |user, password, role| server.run_check(ServerProtocol::PostgreSql, user, password, role).await;
    let began = Instant::now();
    while !matches!(run_check("postgres", Some(PASSWORD), Role::Primary).await, CheckOutcome::Passed(_)) {
        assert!(began.elapsed() < START, "{}", server.log());
    }
    let before = server.told_since("").await;
    for (user, role) in [("postgres", Role::Any), ("postgres", Role::Primary), ("old", Role::Primary)] {
        passed(&run_check(user, Some(PASSWORD), role).await);
    }
    let tls = trusting(&server);
    for user in ["tls", "postgres"] {
        let asked = (ServerProtocol::PostgreSql, user, Some(PASSWORD), Role::Primary);
        passed(&server.ask_over(Some(&tls), asked.0, asked.1, asked.2, asked.3).await);
    }
    assert_eq!(server.told_since(&before).await, "", "it has a line about checks that passed");
    let reason = failed(run_check("postgres", Some("wrong"), Role::Any).await);
    assert_eq!(reason, "password authentication failed for user \"postgres\"");
    assert!(failed(run_check("postgres", None, Role::Primary).await).contains("add `password`"));
    hangs(&server, ServerProtocol::PostgreSql).await;
}

#[tokio::test]
async fn a_check_logs_in_to_redis_with_its_password() {
    let run = "printf 'user cygnet on >%s +ping +role\\nuser default off\\n' secret > $DIR/acl
               exec redis-server --bind 127.0.0.1 --port $PORT --save '' --dir $DIR --aclfile $DIR/acl";
    let server = Server::start("/usr/bin/redis-server", "true", run).await;
    let run_check =
        async |password, role| server.run_check(ServerProtocol::Redis, "cygnet", password, role).await;
    let before = server.told_since("").await;
    passed(&run_check(Some("secret"), Role::Any).await);
    passed(&run_check(Some("secret"), Role::Primary).await);
    assert_eq!(server.told_since(&before).await, "", "it has a line about checks that passed");
    assert_eq!(failed(run_check(Some("wrong"), Role::Any).await), "refuses the login (WRONGPASS)");
    hangs(&server, ServerProtocol::Redis).await;
}

#[tokio::test]
async fn a_check_logs_in_to_openldap_with_its_password() {
    let prepare = r#"mkdir $DIR/db; cat > $DIR/conf <<END
modulepath /usr/lib/ldap
moduleload back_mdb
database mdb
suffix "cn=test"
directory $DIR/db
rootdn "cn=cygnet,cn=test"
rootpw "$PASSWORD"
END"#;
    let run = "exec slapd -h ldap://127.0.0.1:$PORT -f $DIR/conf -d none";
    let server = Server::start("/usr/sbin/slapd", prepare, run).await;
    let run_check =
        async |user, password| server.run_check(ServerProtocol::Ldap, user, password, Role::Any).await;
    let before = server.told_since("").await;
    passed(&run_check("cn=cygnet,cn=test", Some(PASSWORD)).await);
    assert_eq!(server.told_since(&before).await, "", "it has a line about checks that passed");
    let reason = failed(run_check("cn=cygnet,cn=test", Some("wrong")).await);
    assert_eq!(reason, "refuses the login (wrong name or password, result 49)");
    hangs(&server, ServerProtocol::Ldap).await;
}

/// gRPC's own library as a server: healthy, `shop` is not, and it knows no `other`.
const GRPC: &str = r#"exec /usr/bin/python3 - <<END
import concurrent.futures, grpc
def check(question, context):
    if question.endswith(b"other"):
        context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
    return b"\x08\x02" if question.endswith(b"shop") else b"\x08\x01"
handlers = {"Check": grpc.unary_unary_rpc_method_handler(check)}
server = grpc.server(concurrent.futures.ThreadPoolExecutor(2))
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("grpc.health.v1.Health", handlers)])
with open("$DIR/key", "rb") as key, open("$DIR/crt", "rb") as certificate:
    own = grpc.ssl_server_credentials([(key.read(), certificate.read())])
server.add_insecure_port("127.0.0.1:$PORT") if "$TLS" == "no" else server.add_secure_port("127.0.0.1:$PORT", own)
server.start()
server.wait_for_termination()
END"#;

#[tokio::test]
async fn a_grpc_check_gets_the_health_of_the_server_and_of_a_service() {
    for secure in [false, true] {
        let run = format!("TLS={}; {GRPC}", if secure { "yes" } else { "no" });
        let program = "/usr/lib/python3/dist-packages/grpc/__init__.py";
        let server = Server::start(program, CERTIFICATE, &run).await;
        let tls = secure.then(|| Ok(ClientContext::new(&trusting(&server)).unwrap()));
        let run_check = async |service: Option<&str>, limit| {
            let kind = CheckKind::Grpc(service.map(str::to_owned));
            probe(&Target { tls: tls.clone(), ..target(server.address, kind, limit) }).await
        };
        let before = server.told_since("").await;
        passed(&run_check(None, TEST_TIMEOUT).await);
        let shop = run_check(Some("shop"), TEST_TIMEOUT).await;
        assert_eq!(shop, CheckOutcome::NotReady("says NOT_SERVING".to_owned()));
        let other = failed(run_check(Some("other"), TEST_TIMEOUT).await);
        assert_eq!(other, "does not know the service \"other\"");
        assert_eq!(server.told_since(&before).await, "", "it has a line about checks");
    }
    let (address, _served) = serving("HTTP/1.1 400 Bad Request\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&target(address, CheckKind::Grpc(None), TEST_TIMEOUT)).await;
    assert_eq!(failed(outcome), "does not speak HTTP/2");
    let (_silent, address) = listening().await;
    assert_eq!(
        failed(probe(&target(address, CheckKind::Grpc(None), SAFE_TIMEOUT)).await),
        "no answer within 1s"
    );
}

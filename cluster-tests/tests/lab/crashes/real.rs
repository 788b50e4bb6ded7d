//! The programs that people really use, each with a state that only this one connection has: a temporary table, a variable, a name. Their server
//! is one of Debian's packages.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;
use cygnet_lab::forwarding::Forwarding;
use cygnet_lab::pair::{CLIENT, VIP};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::until;

/// The node of all servers.
const SERVER: &str = "db1";
/// The size of a download that takes about six seconds, during which a node dies.
const SIZE: usize = 12 << 20;
const RATE: &str = "2M";

/// A server, its client, and their dialogue. `DIR` and `VIP` are placeholders.
struct Program {
    name: &'static str,
    port: u16,
    /// The path of the server on Debian, and the script that prepares it.
    server: &'static str,
    prepare: &'static str,
    serve: &'static str,
    client: &'static str,
    /// A request line and a word of its response, before and after the node dies.
    before: (&'static str, &'static str),
    after: (&'static str, &'static str),
}

const PROGRAMS: [Program; 6] = [
    Program {
        name: "psql",
        port: 5432,
        server: "/usr/lib/postgresql/15/bin/postgres",
        // PostgreSQL does not run as root.
        prepare: "chown postgres DIR && cd DIR && P='setpriv --reuid=postgres --regid=postgres --clear-groups' && \
                  $P /usr/lib/postgresql/15/bin/initdb -D DIR/data -A trust && \
                  echo 'host all all all trust' >> DIR/data/pg_hba.conf",
        serve: "cd DIR && exec setpriv --reuid=postgres --regid=postgres --clear-groups \
                /usr/lib/postgresql/15/bin/postgres -D DIR/data -h 0.0.0.0 -k DIR",
        client: "psql -h VIP -U postgres -qAt",
        before: ("create temporary table t as select 41 as a; select a from t;", "41"),
        after: ("select a + 1 from t;", "42"),
    },
    Program {
        name: "mysql",
        port: 3306,
        server: "/usr/sbin/mariadbd",
        prepare: "mariadb-install-db --no-defaults --user=root --datadir=DIR/data --tmpdir=DIR --auth-root-authentication-method=normal",
        serve: "exec mariadbd --no-defaults --user=root --datadir=DIR/data --tmpdir=DIR --socket=DIR/socket --pid-file=DIR/pid \
                --bind-address=0.0.0.0 --skip-grant-tables --skip-name-resolve",
        client: "mysql --no-defaults -h VIP --skip-reconnect --unbuffered -N",
        before: ("set @a = 41; select @a;", "41"),
        after: ("select @a + 1;", "42"),
    },
    Program {
        name: "redis-cli",
        port: 6379,
        server: "/usr/bin/redis-server",
        prepare: "true",
        serve: "exec redis-server --bind 0.0.0.0 --protected-mode no --save '' --dir DIR",
        client: "redis-cli -h VIP",
        before: ("client setname forty-two", "OK"),
        after: ("client getname", "forty-two"),
    },
    Program {
        name: "ssh",
        port: 22,
        server: "/usr/sbin/sshd",
        prepare: "mkdir -p /run/sshd && ssh-keygen -q -t ed25519 -N '' -f DIR/key && cp DIR/key.pub DIR/permitted",
        serve: "exec /usr/sbin/sshd -f /dev/null -D -e -h DIR/key -o StrictModes=no -o UsePAM=no -o PermitRootLogin=yes \
                -o AuthorizedKeysFile=DIR/permitted",
        client: "ssh -T -i DIR/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null root@VIP \
                 'a=41; while read -r line; do eval \"$line\"; done'",
        before: ("echo $a", "41"),
        after: ("echo $((a + 1))", "42"),
    },
    Program {
        name: "openssl s_client",
        port: 4433,
        server: "/usr/bin/openssl",
        prepare: "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout DIR/key -out DIR/certificate",
        serve: "exec openssl s_server -accept 4433 -rev -key DIR/key -cert DIR/certificate",
        client: "openssl s_client -quiet -connect VIP:4433",
        before: ("enola ton", "not alone"),
        after: ("enog ton", "not gone"),
    },
    Program {
        name: "dig",
        port: 53,
        server: "/usr/sbin/named",
        prepare: "printf '$TTL 1\\n@ SOA a b 1 1 1 1 1\\n@ NS a\\na A 192.0.2.41\\nb A 192.0.2.42\\n' > DIR/zone && \
                  printf 'options { directory \"DIR\"; pid-file none; recursion no; };\\ncontrols { };\\n\
                  zone \"lab\" { type primary; file \"zone\"; };\\n' > DIR/named.conf",
        serve: "exec named -g -c DIR/named.conf",
        // By UDP, one query after the other.
        client: "stdbuf -oL dig -f - @VIP +short +tries=5 +time=1",
        before: ("a.lab", "192.0.2.41"),
        after: ("b.lab", "192.0.2.42"),
    },
];

impl Program {
    /// A shell that runs one of its lines in a node.
    fn shell(&self, node: &str, line: &str, folder: &Path) -> Command {
        let line = line.replace("DIR", &folder.display().to_string()).replace("VIP", &VIP.to_string());
        let mut command = in_node(node, "sh");
        command.args(["-c", &line]);
        command
    }

    /// Prepares and starts the server, and waits until it listens.
    fn start(&self, folder: &Path) -> Result<Process> {
        std::fs::create_dir_all(folder)?;
        let prepared = self.shell(SERVER, self.prepare, folder).output()?;
        ensure!(prepared.status.success(), "{}: {}", self.name, String::from_utf8_lossy(&prepared.stderr));
        let process =
            Process::start(&format!("{}-server", self.port), self.shell(SERVER, self.serve, folder))?;
        listens(SERVER, self.port).with_context(|| process.log())?;
        Ok(process)
    }

    fn talk(&'static self, folder: &Path) -> Result<Talk> {
        let heard = folder.join("heard");
        let mut command = self.shell(CLIENT, self.client, folder);
        command
            .stdin(Stdio::piped())
            .stdout(File::create(&heard)?)
            .stderr(File::create(folder.join("errors"))?);
        let mut process = command.spawn()?;
        let mouth = process.stdin.take().context("no input")?;
        let mut talk = Talk { program: self, process, mouth, heard };
        talk.say(self.before)?;
        Ok(talk)
    }
}

fn listens(node: &str, port: u16) -> Result<()> {
    until(LIMIT, &format!("a server at port {port}"), || {
        let listed = in_node(node, "ss").args(["-Htln"]).output()?;
        Ok(String::from_utf8_lossy(&listed.stdout).contains(&format!(":{port} ")).then_some(()))
    })
}

/// A client that has sent a request and got its response.
struct Talk {
    program: &'static Program,
    process: Child,
    mouth: ChildStdin,
    heard: PathBuf,
}

impl Talk {
    fn say(&mut self, (line, answer): (&str, &str)) -> Result<()> {
        writeln!(self.mouth, "{line}").with_context(|| self.program.name)?;
        let what = format!("{} to be answered {answer}", self.program.name);
        let answered =
            until(LIMIT, &what, || Ok(std::fs::read_to_string(&self.heard)?.contains(answer).then_some(())));
        let errors = self.heard.with_file_name("errors");
        answered.with_context(|| std::fs::read_to_string(errors).unwrap_or_default())
    }

    fn end(mut self) -> Result<()> {
        self.say(self.program.after)?;
        // Some wait for the server to hang up.
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

#[test]
fn database_ssh_and_download_sessions_survive_a_power_failure() -> Result<()> {
    enter::once(|| {
        for program in &PROGRAMS {
            ensure!(Path::new(program.server).exists(), "{} is missing: make deps", program.server);
        }
        let mut ports: Vec<u16> = PROGRAMS.iter().map(|program| program.port).collect();
        ports.extend([5201, 8000]);
        let mut pair = Forwarding::start_with(300, &ports)?;
        let folder = Path::new(enter::FILES);
        let mut servers = Vec::new();
        for program in &PROGRAMS {
            servers.push(program.start(&folder.join(program.port.to_string()))?);
        }
        // A download and iperf3 go on all the time, the others wait until it is over.
        let body: Vec<u8> = (0..SIZE).map(|at| (at * 31 + at / 251) as u8).collect();
        std::fs::write(folder.join("big"), &body)?;
        let shell = |node: &str, line: &str| {
            let mut command = in_node(node, "sh");
            command.args(["-c", line]).current_dir(folder);
            command
        };
        let certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x -keyout key -out certificate";
        let files =
            format!("{certificate} && exec openssl s_server -WWW -accept 8000 -key key -cert certificate");
        servers.push(Process::start("files", shell(SERVER, &files))?);
        servers.push(Process::start("iperf3", shell(SERVER, "exec iperf3 -s"))?);
        [5201, 8000].into_iter().try_for_each(|port| listens(SERVER, port))?;
        let mut talks = PROGRAMS
            .iter()
            .map(|program| program.talk(&folder.join(program.port.to_string())))
            .collect::<Result<Vec<_>>>()?;
        let mut curl = shell(
            CLIENT,
            &format!("exec curl -sSk --fail --limit-rate {RATE} -o got https://{VIP}:8000/big"),
        )
        .spawn()?;
        let mut iperf =
            shell(CLIENT, &format!("exec iperf3 -c {VIP} -t 6 -b 50M > iperf.log 2>&1")).spawn()?;
        pair.told("lb1")?;
        pair.crash("lb1")?;
        for talk in talks.drain(..) {
            talk.end()?;
        }
        ensure!(curl.wait()?.success(), "curl has failed");
        ensure!(std::fs::read(folder.join("got"))? == body, "the download is not what was sent");
        ensure!(iperf.wait()?.success(), "{}", std::fs::read_to_string(folder.join("iperf.log"))?);
        let names = PROGRAMS.map(|program| program.name).join(", ");
        figure("went on through a power failure", &format!("curl, iperf3, {names}"));
        Ok(())
    })
}

"""Runs the servers, the old proxies and one Cygnet node, all on the loopback interface."""

import base64
import csv
import hashlib
import http.client
import json
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

# The ports of every server. SICK fails its health check, BUSY responds with 503, and nothing listens on DEAD.
PLAIN, WITH_TLS, WITH_PROXY, SICK, BUSY, DEAD = 9001, 9002, 9003, 9004, 9005, 9009
# The port of a server that a sequence runs itself.
RECORDED = 9006
# cluster-tests/bench/peers.sh names the module of another nginx.
STREAM_MODULE = Path(os.environ.get("CYGNET_NGINX_STREAM", "/usr/lib/nginx/modules/ngx_stream_module.so"))
DEADLINE = 30
POLL = 0.005

# Each server responds with the request that it got, in a body that is long enough to be compressed.
ECHO = (
    f'content-type text/plain lf-string "{"." * 1100}\\n%[req.body_len] %[req.body,crc32]\\n%HM %[pathq]\\n%[req.hdrs]"'
    " hdr X-Server %[fc_dst] hdr X-Internal 1 hdr Server echo hdr Content-Security-Policy sandbox"
    " hdr Cache-Control private"
    " hdr Location http://%[req.hdr(host)]/v2/next hdr Set-Cookie 'id=2; Path=/v2/; Domain=inner'"
)
SERVERS = f"""
global
    nbthread 1
    maxconn 500
frontend servers
    mode http
    timeout client 1m
    option http-buffer-request
    bind :{PLAIN},:{SICK},:{BUSY}
    bind :{WITH_TLS} ssl crt site.pem
    bind :{WITH_PROXY} accept-proxy
    http-request return status 503 if {{ fc_dst_port {BUSY} }}
    http-request return status 503 if {{ path /health }} {{ fc_dst_port {SICK} }}
    http-request return status 200 content-type text/plain string ready if {{ path /health }}
    http-request return status 204 hdr X-User anna if {{ path /verify }} {{ req.cook(id) -m found }}
    http-request return status 403 if {{ path /verify }} {{ req.hdr(x-role) -m found }}
    http-request return status 401 if {{ path /verify }}
    http-request return status 404 {ECHO} if {{ url_param(missing) -m found }}
    http-request return status 200 {ECHO}
"""

HAPROXY_SETTINGS = """
global
    nbthread 1
    maxconn 100
    max-spread-checks 1ms
    # Loading the system's CAs would take most of the start.
    httpclient.ssl.verify none
    stats socket {folder}/haproxy.sock level admin
"""

PHP_POOL = """
[global]
error_log = {folder}/php-errors.log
[oracle]
listen = {folder}/php.sock
pm = static
pm.max_children = 1
"""

NODE = """
name = "oracle"
state_dir = "{folder}/state"
api = "{folder}/api.sock"
workers = 1
[cluster]
name = "oracle"
insecure = true
member = [{{ id = 1, name = "oracle", address = "127.0.0.1:7300" }}]
"""


class Rejected(Exception):
    """A program does not accept a configuration."""


@dataclass(frozen=True)
class Note:
    line: int
    directive: str
    verdict: str
    message: str


@dataclass(frozen=True)
class Imported:
    # Empty if nothing could be imported.
    cluster: str
    notes: list[Note]


def until(what: str, attempt: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + DEADLINE
    pause = POLL
    while (result := attempt()) is None:
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {DEADLINE} s for {what}")
        time.sleep(pause)
        pause *= 1.5
    return result


def with_shared_files(cluster: str) -> dict[str, Any]:
    """The text and the files of a request, as `cygnet config apply` would send them."""
    files: dict[str, str] = {}

    def attach(name: re.Match[str]) -> str:
        content = Path(name[1]).read_bytes()
        digest = hashlib.sha256(content).hexdigest()[:32]
        files[digest] = base64.b64encode(content).decode()
        return f'"shared:{name[1]}#{digest}"'

    text = re.sub(r'"shared:(/[^"]+)"', attach, cluster)
    return {"text": text, "files": files} if files else {"text": text}


def connect_unix(path: Path) -> socket.socket | None:
    client = socket.socket(socket.AF_UNIX)
    client.settimeout(DEADLINE)
    if client.connect_ex(str(path)) == 0:
        return client
    client.close()
    return None


class Lab(ExitStack):
    def __init__(self, program: Path, folder: Path) -> None:
        super().__init__()
        self.program = program
        self.folder = folder

    def start(self) -> None:
        self.run("ip link set lo up")
        self.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
            " -subj /CN=www.example.org -keyout site.pem -out site.pem"
        )
        for name, user in ("users", "anna"), ("admins", "root"):
            self.write(name, f"{user}:{self.run('openssl passwd -apr1 secret')}")
        self.write("haproxy-settings.cfg", HAPROXY_SETTINGS.format(folder=self.folder))
        self.write("node.toml", NODE.format(folder=self.folder))
        self.serve("servers", SERVERS, PLAIN)
        self.enter_context(self.process("cygnet", [str(self.program), "run", "--config", "node.toml"]))
        until("the node's API", lambda: connect_unix(self.folder / "api.sock")).close()

    def start_php(self) -> None:
        """Runs php-fpm until the lab ends."""
        program = max(Path("/usr/sbin").glob("php-fpm*"))
        self.write("php.conf", PHP_POOL.format(folder=self.folder))
        options = ["--nodaemonize", "--allow-to-run-as-root", "-n", "--fpm-config", str(self.folder / "php.conf")]
        process = self.enter_context(self.process("php", [str(program), *options]))
        self.await_start("php", process, lambda: connect_unix(self.folder / "php.sock")).close()

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def run(self, command: str) -> str:
        done = subprocess.run(command.split(), cwd=self.folder, capture_output=True, text=True, check=True)
        return done.stdout

    @contextmanager
    def process(self, name: str, command: list[str]) -> Iterator["subprocess.Popen[bytes]"]:
        with open(self.folder / f"{name}.log", "wb") as log:
            process = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def await_start(self, name: str, process: "subprocess.Popen[bytes]", ready: Callable[[], T | None]) -> T:
        def attempt() -> T | None:
            if process.poll() is not None:
                raise Rejected((self.folder / f"{name}.log").read_text())
            return ready()

        return until(name, attempt)

    def serve(self, name: str, configuration: str, port: int) -> None:
        """Runs servers, which HAProxy plays, until the lab ends."""

        def listens() -> bool | None:
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", port)) == 0 or None

        self.write(f"{name}.cfg", configuration)
        process = self.enter_context(self.process(name, ["haproxy", "-db", "-f", f"{name}.cfg"]))
        self.await_start(name, process, listens)

    @contextmanager
    def haproxy(self, file: str) -> Iterator[dict[str, bool]]:
        """Runs HAProxy. Yields whether each server is up, once all have been checked."""

        def states() -> dict[str, bool] | None:
            if not (client := connect_unix(self.folder / "haproxy.sock")):
                return None
            with client, client.makefile() as response:
                client.sendall(b"show stat -1 4 -1\n")
                rows = list(csv.DictReader(response))
            if any("INI" in row["check_status"] for row in rows):
                return None
            up = {row["addr"]: not row["status"].startswith(("DOWN", "MAINT")) for row in rows}
            # HAProxy shows the result of a check before it takes the server out.
            is_early = any(up[row["addr"]] and row["check_status"].endswith(("STS", "CON", "RSP")) for row in rows)
            return None if is_early else up

        with self.process("haproxy", ["haproxy", "-db", "-f", "haproxy-settings.cfg", "-f", file]) as process:
            yield self.await_start("haproxy", process, states)

    @contextmanager
    def nginx(self, file: str) -> Iterator[dict[str, bool]]:
        """Runs nginx, which checks no server."""
        # nginx writes this file once it listens.
        pid = self.folder / "nginx.pid"
        pid.unlink(missing_ok=True)
        settings = f"daemon off; master_process off; user root; pid {pid};"
        if "stream {" in (self.folder / file).read_text():
            settings += f"load_module {STREAM_MODULE};"
        command = ["nginx", "-e", "stderr", "-p", str(self.folder), "-g", settings, "-c", file]
        with self.process("nginx", command) as process:
            self.await_start("nginx", process, lambda: pid.exists() or None)
            yield {}

    def translate(self, *files: str) -> Imported:
        output = self.folder / "imported"
        shutil.rmtree(output, ignore_errors=True)
        paths = [str(self.folder / file) for file in files]
        command = [str(self.program), "config", "import", *paths, "--to", str(output), "-o", "json"]
        done = subprocess.run([*command, "--haproxy-version", "2.6"], capture_output=True, text=True)
        if done.returncode not in (0, 3):
            if "no service that can be imported" in done.stdout + done.stderr:
                return Imported("", [])
            raise Rejected(done.stdout + done.stderr)
        notes = [
            Note(note["line"], note["directive"], note["verdict"], note["message"])
            for note in json.loads(done.stdout)["notes"]
            if note["verdict"] in ("different", "lost")
        ]
        if any(note.message.startswith("Cygnet refuses the file until") for note in notes):
            return Imported("", [])
        cluster = (output / "cluster.toml").read_text()
        cluster = cluster.replace("shared:files", f"shared:{output}/files")
        return Imported(cluster.replace("/etc/cygnet/files", str(output / "files")), notes)

    def api(self, method: str, route: str, body: object = None) -> tuple[int, Any]:
        connection = http.client.HTTPConnection("node")
        connection.sock = until("the node's API", lambda: connect_unix(self.folder / "api.sock"))
        try:
            content = None if body is None else json.dumps(body)
            connection.request(method, route, content, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.load(response)
        finally:
            connection.close()

    def apply(self, cluster: str) -> dict[str, bool]:
        """Applies a cluster file. Returns whether each checked server is up, once all have been checked."""
        request = {"author": "oracle", "force": True, **with_shared_files(cluster)}

        def committed() -> bool | None:
            status, response = self.api("POST", "/v1/config/apply", request)
            # A node that has just started has not elected itself yet.
            if status not in (200, 503):
                raise Rejected(json.dumps(response))
            return status == 200 or None

        def has_verdict(check: dict[str, Any]) -> bool:
            # A single timeout may only show that the machine is busy.
            is_doubtful = " within " in (check.get("reason") or "") and 0 < check["failed_row"] < check["fall"]
            return check["passed"] + check["failed"] > 0 and not is_doubtful

        def states() -> dict[str, bool] | None:
            checked = [it for it in self.api("GET", "/v1/servers")[1]["servers"] if it.get("check")]
            if not all(has_verdict(it["check"]) for it in checked):
                return None
            return {it["address"]: it["check"]["failed_row"] == 0 for it in checked}

        until("the commit", committed)
        return until("the first checks", states) if ".check]" in cluster else {}

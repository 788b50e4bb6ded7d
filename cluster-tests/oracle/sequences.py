"""Compares what no single request shows: sticky clients, retries, rates, and the requests of health checks.

The order of servers and the values of cookies may differ, so each sequence ends in a summary.
A difference between two summaries is a fault, unless the report has a loss for a directive of that topic.
"""

import re
import socketserver
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass

from .case import FOLDER, Dice, indent
from .client import UNCOMPARED, Connection, Observation, Request, parse_headers
from .findings import Finding, Invalid, Tally
from .lab import BUSY, PLAIN, RECORDED, Lab, Rejected
from .nginx import TEMPORARY

# The node keeps the last case of one program while the other starts.
PORTS = {"haproxy": 8081, "nginx": 8082}
CLIENTS = 8
BURST = 12
STICKY = "SRV"


@dataclass(frozen=True)
class Sequence:
    topic: str
    lines: list[str]
    # Finds the directives whose loss announces a difference.
    directives: str
    # Gets the requests that the recording server has had so far.
    play: Callable[[list[str]], Observation]


@contextmanager
def recording(address: str) -> Iterator[list[str]]:
    """Runs a server that keeps the head of each request."""
    heads: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            lines = []
            try:
                while line := self.rfile.readline().rstrip():
                    lines.append(line.decode("latin-1"))
                if lines:
                    heads.append("\n".join(lines))
                    self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")
            except ConnectionError:
                # A test of the port resets its connection.
                pass

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = True
        daemon_threads = True

    with Server((address, RECORDED), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield heads
        finally:
            server.shutdown()


class Player(Dice):
    """The clients of one case."""

    def __init__(self, seed: int, port: int) -> None:
        super().__init__(seed)
        self.port = port
        # Names of its own keep a case from inheriting the counters and failed servers of another.
        self.name = f"q{port}x{seed}"
        self.recorder = self.address.replace("127.1.", "127.2.")

    def send(self, target: str, method: str = "GET", client: int = 0, cookie: str = "") -> tuple[str, dict[str, str]]:
        request = Request(
            self.port,
            target,
            method=method,
            source=f"127.3.{client}.1",
            headers=(f"Cookie: {cookie}",) if cookie else (),
            body_bytes=10 if method == "POST" else 0,
        )
        with closing(Connection(self.address, request)) as connection:
            status, headers, _ = connection.exchange(request)
        return status, headers

    def log_in_and_upload(self, _: list[str]) -> Observation:
        """Each client uses two backends. The second round has another order, which round robin does not follow."""
        logins = [self.send("/login", client=it, cookie=f"id={it}")[1] for it in range(CLIENTS)]
        seen: Observation = {"clients that change their machine": "none"}
        for client in [*range(0, CLIENTS, 2), *range(1, CLIENTS, 2)]:
            cookies = [f"id={client}"]
            if sticky := re.search(rf"({STICKY}=[^;,]*)([^,]*)", logins[client].get("set-cookie", "")):
                cookies.append(sticky[1])
                attributes = {it.strip().lower().replace("=.", "=") for it in sticky[2].split(";")}
                seen["attributes of the cookie"] = " ".join(sorted(attributes - {"", "httponly"}))
            _status, headers = self.send("/upload", client=client, cookie="; ".join(cookies))
            if headers.get("x-server") != logins[client].get("x-server"):
                seen["clients that change their machine"] = "some"
        return seen

    def meet_busy_server(self, _: list[str]) -> Observation:
        def statuses(method: str) -> str:
            return " ".join(sorted({self.send("/", method)[0] for _ in range(CLIENTS)}))

        return {f"statuses of {method}": statuses(method) for method in ("GET", "POST")}

    def burst(self, _: list[str]) -> Observation:
        targets = ["/api/a", "/api/upload/b"] * (BURST // 2)
        counts = Counter(self.send(target)[0] for target in targets)
        return {
            "statuses of the burst": str(sorted(counts.items())),
            "status of another path": self.send("/other")[0],
            "status of another client": self.send("/api/a", client=1)[0],
        }

    def read_check(self, heads: list[str]) -> Observation:
        """Both programs have checked all servers once before they get requests."""
        own = "/client"
        status = self.send(own)[0]
        requests = [head.splitlines() for head in heads if own not in head]
        # Cygnet's test of the site may arrive before the first check. Like a client, it names the site's address.
        checks = [lines for lines in requests if parse_headers(lines[1:]).get("host") != self.address]
        if not checks:
            return {"status": status, "check": "none"}
        headers = parse_headers(checks[0][1:])
        sent = {f"check header {name}": headers[name] for name in headers.keys() - UNCOMPARED}
        return {"status": status, "check": checks[0][0], **sent}


class Haproxy(Player):
    def proxies(self, rules: list[str], first: list[str], second: list[str]) -> list[str]:
        timeouts = [f"timeout {it} 10s" for it in ("connect", "client", "server")]
        switching = [f"use_backend {self.name}b if {{ path_sub /upload }}", f"default_backend {self.name}a"]
        return [
            *["defaults", *indent(["mode http", *timeouts])],
            *[f"frontend {self.name}", *indent([f"bind {self.address}:{self.port}", *rules, *switching])],
            *[f"backend {self.name}a", *indent(first)],
            *[f"backend {self.name}b", *indent(second)],
        ]

    def sticky(self) -> Sequence:
        options = self.pick_or_lose(
            ["", "secure", "domain .example.org", 'secure attr "SameSite=None"', "httponly attr SameSite=Strict"],
            ["attr Max-Age=60", "preserve"],
        )
        binding = self.pick_or_lose(
            [f"cookie {STICKY} insert indirect nocache {options}"] * 3 + ["balance source"],
            [f"stick on src table {self.name}a"],
        )

        def backend(prefix: str) -> list[str]:
            servers = [f"server {prefix}{it} 127.0.1.{it}:{PLAIN} cookie c{it}" for it in (1, 2, 3)]
            return [binding, "stick-table type ip size 100" if "stick" in binding else "", *servers]

        lines = self.proxies([], backend("s"), backend(self.pick("s", "upload")))
        return Sequence("sticky clients", lines, "cookie|stick on|balance", self.log_in_and_upload)

    def busy(self) -> Sequence:
        events = self.pick_or_lose(["503", "502 503 empty-response", "500", "conn-failure"], ["all-retryable-errors"])
        exemption = self.pick_or_lose(["http-request disable-l7-retry if { method POST PATCH }"], [""])
        servers = [f"server s1 127.0.1.1:{BUSY}", f"server s2 127.0.1.2:{PLAIN}"]
        backend = [f"retry-on {events}", exemption, self.pick_or_lose(["option redispatch 1"], [""]), *servers]
        return Sequence("a busy server", self.proxies([], backend, servers), "retry-on", self.meet_busy_server)

    def rate(self) -> Sequence:
        only = self.pick("", "{ path_beg /api/ }")
        status = self.pick_or_lose(["deny_status 429"], [""])
        rules = [
            "stick-table type ip size 100 store http_req_rate(1h)",
            f"http-request track-sc0 src {only and 'if ' + only}",
            f"http-request deny {status} if {{ sc_http_req_rate(0) gt {self.pick(3, 5, 20)} }}",
        ]
        lines = self.proxies(rules, [f"server s 127.0.1.1:{PLAIN}"], [f"server s 127.0.2.1:{PLAIN}"])
        return Sequence("a burst", lines, "http-request deny", self.burst)

    def check(self) -> Sequence:
        option = self.pick_or_lose(["", "/health", "GET /health?full=1", "HEAD / HTTP/1.0"], ["POST /health"])
        send = self.pick_or_lose(
            [
                "",
                "",
                "http-check send meth GET uri /ready ver HTTP/1.1 hdr Host www.example.org",
                "http-check send meth HEAD uri / hdr User-Agent probe hdr Accept text/html hdr X-Probe 1",
                'http-check send meth GET uri / hdr Authorization "Basic YTpi"',
            ],
            ["http-check send meth GET uri / hdr X-Date %[date]"],
        )
        backend = [f"option httpchk {option}", send, f"server s {self.recorder}:{RECORDED} check"]
        lines = self.proxies([], backend, [f"server s 127.0.2.1:{PLAIN}"])
        return Sequence("a health check", lines, "httpchk|http-check", self.read_check)

    def sequences(self) -> list[Callable[[], Sequence]]:
        return [self.sticky, self.busy, self.rate, self.check]


class Nginx(Player):
    def server(self, shared: list[str], locations: dict[str, str]) -> list[str]:
        blocks = [f"location {path} {{ {lines} }}" for path, lines in locations.items()]
        server = [f"listen {self.address}:{self.port};", f"server_name {self.name}.test;", *blocks]
        http = [" ".join(["access_log off;", *TEMPORARY]), *shared, "server {", *indent(server), "}"]
        return ["events {}", "http {", *indent(http), "}"]

    def sticky(self) -> Sequence:
        binding = self.pick("hash $cookie_id;", "hash $cookie_id consistent;", "hash $remote_addr;", "ip_hash;")
        servers = " ".join(f"server 127.0.1.{it}:{PLAIN};" for it in (1, 2, 3))
        upstreams = [f"upstream {self.name}{it} {{ {binding} {servers} }}" for it in "ab"]
        locations = {"/": f"proxy_pass http://{self.name}a;", "/upload": f"proxy_pass http://{self.name}b;"}
        return Sequence("sticky clients", self.server(upstreams, locations), "hash", self.log_in_and_upload)

    def busy(self) -> Sequence:
        events = self.pick_or_lose(["error http_503", "http_502", "off"], ["http_503 non_idempotent"])
        servers = f"server 127.0.1.1:{BUSY} max_fails=0; server 127.0.1.2:{PLAIN} max_fails=0;"
        location = f"proxy_next_upstream {events}; proxy_pass http://{self.name};"
        lines = self.server([f"upstream {self.name} {{ {servers} }}"], {"/": location})
        return Sequence("a busy server", lines, "proxy_next_upstream", self.meet_busy_server)

    def rate(self) -> Sequence:
        # A request that waits for the previous response is delayed, but never exceeds the burst.
        rate, options = self.pick(("1r/m", "burst=4 nodelay"), ("1r/m", "burst=20 nodelay"), ("50r/s", "burst=2"))
        shared = [
            f"limit_req_zone $binary_remote_addr zone={self.name}:1m rate={rate};",
            self.pick_or_lose(["limit_req_status 429;"], [""]),
        ]
        limit = f"limit_req zone={self.name} {options};"
        locations = {
            "/": f"proxy_pass http://127.0.1.1:{PLAIN};",
            "/api/": f"{limit} proxy_pass http://127.0.1.1:{PLAIN};",
            "/api/upload/": f"{limit} proxy_pass http://127.0.2.1:{PLAIN};",
        }
        return Sequence("a burst", self.server(shared, locations), "limit_req", self.burst)

    def check(self) -> Sequence:
        server = f"server {self.recorder}:{RECORDED} {self.pick('', 'max_fails=3', 'max_fails=0')};"
        lines = self.server([f"upstream {self.name} {{ {server} }}"], {"/": f"proxy_pass http://{self.name};"})
        return Sequence("a health check", lines, "^server ", self.read_check)

    def sequences(self) -> list[Callable[[], Sequence]]:
        return [self.sticky, self.busy, self.rate, self.check]


def compare(lab: Lab, program: str, seed: int, tally: Tally) -> Iterator[Finding]:
    port = PORTS[program]
    player: Haproxy | Nginx = Haproxy(seed, port) if program == "haproxy" else Nginx(seed, port)
    kinds = player.sequences()
    sequence = kinds[seed % len(kinds)]()
    configuration = "\n".join(sequence.lines) + "\n"
    file = f"{program}.conf"
    lab.write(file, configuration.replace(FOLDER, str(lab.folder)))
    run = lab.haproxy if program == "haproxy" else lab.nginx
    try:
        with recording(player.recorder) as heads, run(file):
            old = sequence.play(heads)
    except (Rejected, TimeoutError) as error:
        raise Invalid(str(error)) from error

    imported = lab.translate(file)
    tally.count_import(imported, 1)
    with recording(player.recorder) as heads:
        lab.apply(imported.cluster)
        new = sequence.play(heads)
    is_announced = any(it.verdict == "lost" and re.search(sequence.directives, it.directive) for it in imported.notes)
    details = [
        f"{aspect} with {program}: {old.get(aspect, 'nothing')}, with Cygnet: {new.get(aspect, 'nothing')}"
        for aspect in sorted(old.keys() | new.keys())
        if old.get(aspect) != new.get(aspect)
    ]
    if details and not is_announced:
        yield Finding(sequence.topic, seed, configuration, details, imported)

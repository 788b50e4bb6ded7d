"""Runs real HTTP/2 clients across an apply and an upgrade, and fails if any request does.

Arguments: the folder for files and logs, then the clients (default: all). `h2spec` runs that program from PATH.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from oracle.lab import PLAIN, SERVERS

from ..machine import WWW, Machine
from .clients import CLIENTS, NET_LOG, URL
from .net_log import failures_after_sending
from .progress import Progress
from .servers import grpc_server, http_server

ROUNDS_PER_STEP = 5
STEP_TIMEOUT = 90
SITE = """
[[site]]
names = ["app.example.org"]
listen = ["127.0.0.1:443"]
tls = {{ certificate = "{folder}/app.pem" }}
server = [{{ name = "app", address = "127.0.0.1:{port}", http2 = {http2} }}]
log = "{folder}/{client}.access.log"
log_format = "combined"
http.request_headers = {{ X-Configuration = "{configuration}", X-Port = "{{client_port}}" }}
"""


def issue_certificate(machine: Machine) -> None:
    """Firefox accepts no self-signed certificate, so the machine's one becomes the CA."""
    machine.run("openssl x509 -in site.pem -out ca.pem")
    machine.run(
        "openssl req -CA site.pem -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=app.example.org"
        " -addext subjectAltName=DNS:app.example.org -addext basicConstraints=CA:FALSE -keyout app.pem -out app.pem"
    )


def configure(machine: Machine, client: str, configuration: str) -> None:
    http2 = "true" if client == "grpc" else "false"
    text = SITE.format(folder=WWW, client=client, configuration=configuration, port=PLAIN, http2=http2)
    machine.write("site.toml", text)


def cygnet(machine: Machine, *arguments: str) -> None:
    command = [str(machine.program), "--api", str(WWW / ".local/state/cygnet/cygnet.sock"), *arguments]
    done = subprocess.run(command, cwd=WWW, capture_output=True, text=True)
    assert done.returncode == 0, f"cygnet {arguments[0]}: {done.stdout}{done.stderr}"


@contextmanager
def site(machine: Machine, client: str) -> Iterator[None]:
    configure(machine, client, "first")
    try:
        with machine.proxy("Cygnet", "site.toml"):
            yield
    finally:
        (WWW / "Cygnet.log").rename(WWW / f"{client}.cygnet.log")


def check_client(machine: Machine, client: str) -> str:
    command = CLIENTS[client](machine)
    progress = Progress()
    server = grpc_server if client == "grpc" else http_server
    with server(progress), site(machine, client), machine.process(client, command) as process:

        def wait_for(what: str, condition: Callable[[], bool]) -> None:
            deadline = time.monotonic() + STEP_TIMEOUT
            while not condition():
                assert progress.result in (None, "ok"), f"before {what}: {progress.result}"
                assert not process.poll(), f"before {what}: {(WWW / f'{client}.log').read_text()}"
                assert time.monotonic() < deadline, f"waited {STEP_TIMEOUT} s for {what}"
                time.sleep(0.02)

        def apply(configuration: str) -> None:
            configure(machine, client, configuration)
            cygnet(machine, "config", "apply", "--yes", "site.toml")
            wait_for(f"rounds once {configuration}", lambda: len(progress.ports(configuration)) >= ROUNDS_PER_STEP)

        wait_for("the first rounds", lambda: len(progress.rounds) >= ROUNDS_PER_STEP and "/held" in progress.open)
        apply("applied")
        # A browser would hide a lost connection by its retries.
        assert len({port for _, port in progress.rounds}) == 1, f"the client has reconnected: {progress.rounds}"
        cygnet(machine, "upgrade")
        # Only the new process gets this configuration, so these rounds prove that the client has followed the GOAWAY.
        apply("upgraded")
        assert progress.ports("first")[0] not in progress.ports("upgraded"), "the client has not reconnected"
        # The client's exit would end the cancelled requests too.
        wait_for("the end of cancelled requests at the server", lambda: progress.open == ["/held"])
        progress.stop.set()
        wait_for("the client's end", lambda: progress.result == "ok" or process.poll() == 0)
    if client == "chromium":
        failures = failures_after_sending(NET_LOG, URL)
        assert not failures, f"the page has repeated requests that were sent: {failures}"
    assert progress.begun.count("/held") == 1, "the long request was repeated"
    assert {"/endless", "/ignored"} <= set(progress.begun), "a kind of cancelled request never reached the server"
    # Status 499 without a request is an unused connection, such as the one that waits for Cygnet's start.
    lines = [line for line in (WWW / f"{client}.access.log").read_text().splitlines() if '"-" 499 ' not in line]
    assert len(lines) > len(progress.rounds), "the access log lacks requests"
    for line in lines:
        assert ' HTTP/2.0" 200 ' in line or '/ignored HTTP/2.0" ' in line, f"in the access log: {line}"
    return f"{len(lines)} requests over HTTP/2, {len(progress.begun) - 1} of them cancelled"


def check_h2spec(machine: Machine) -> str:
    command = "h2spec --strict --tls --insecure --host app.example.org --timeout 5".split()
    # Unlike Python's server, HAProxy takes chunks and trailers.
    machine.write("server.cfg", SERVERS)
    server = machine.daemon("server", PLAIN, ["haproxy", "-db", "-f", "server.cfg"])
    with server, site(machine, "h2spec"), machine.process("h2spec", command) as process:
        status = process.wait()
    report = (WWW / "h2spec.log").read_text()
    assert status == 0, report.rpartition("Failures:")[2]
    return report.splitlines()[-1]


def main() -> int:
    folder = Path(sys.argv[1])
    failures = 0
    with Machine.enter(folder) as machine:
        issue_certificate(machine)
        for client in sys.argv[2:] or CLIENTS:
            start = time.monotonic()
            try:
                outcome = check_h2spec(machine) if client == "h2spec" else check_client(machine, client)
            except AssertionError as error:
                outcome = f"FAILED: {error}"
                failures += 1
            print(f"{client} ({time.monotonic() - start:.0f} s): {outcome}")
    print(f"{failures} failed. Files and logs: {folder}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

"""The events for the features that select a server or limit its load. They have configurations of their own."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from socketserver import StreamRequestHandler, ThreadingTCPServer

from oracle.lab import until

from ...curl import VERSIONS, curl
from ..trial import Trial

APP = "https://app.example.org"
PP2_TYPE_SSL = 0x20
PP2_CLIENT_SSL = 0x01


def port(version: str, url: str, *options: str) -> str:
    """The port of the server that has responded; empty after an error."""
    return curl(version, url, *options).header("got-port")


@contextmanager
def listening(number: int, handle: Callable[[StreamRequestHandler], None]) -> Iterator[None]:
    class Listener(ThreadingTCPServer):
        allow_reuse_address = True
        daemon_threads = True

    with Listener(("127.0.0.1", number), type("Handler", (StreamRequestHandler,), {"handle": handle})) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def backups(trial: Trial) -> None:
    url = "https://backups.example.org"

    def served(version: str) -> bool:
        return port(version, url) != ""

    for stopped, successor in [(9001, "9002"), (9002, "9004")]:
        trial.servers[stopped].server_close()
        trial.count(served, served)
        until("a backup to take over", lambda: served("2") or None)
        trial.require(*[lambda version, wanted=successor: port(version, url) == wanted] * 3)


def overflow(trial: Trial) -> None:
    url = "https://overflow.example.org"

    def slow(version: str) -> bool:
        return curl(version, f"{url}/pauses").error != 0

    def page(version: str) -> bool:
        return port(version, url, "--max-time", "2") == "9002"

    trial.require(lambda version: port(version, url) == "9001")
    with trial.once(slow):
        time.sleep(1.5)
        trial.count(page, page)
    trial.require(lambda version: port(version, url) == "9001")


def shedding(trial: Trial) -> None:
    def page(version: str) -> bool:
        return curl(version, f"{APP}/?view=1").status == 200

    def export(version: str) -> int:
        return curl(version, f"{APP}/?view=1&export=csv").status

    trial.require(lambda version: export(version) == 200)
    with trial.repeating(page):
        trial.servers[9002].server_close()
        until("exports to be refused", lambda: export("2") == 503 or None)
        trial.require(lambda version: export(version) == 503)


def crowd(trial: Trial) -> None:
    def served(version: str) -> bool:
        return curl(version, f"{APP}:8443").status == 200

    began = time.monotonic()
    trial.count(*[served] * 15)
    # Five pass at once, and the others take at least four seconds. HAProxy 2.6 sometimes lets all in within a
    # second, so the row counts only the responses.
    if trial.proxy == "Cygnet":
        trial.require(lambda _: time.monotonic() - began > 2)


def logins(trial: Trial) -> None:
    statuses = [curl(it, f"https://{site}.example.org/login").status for site in ["app", "wiki"] * 2 for it in VERSIONS]
    trial.require(lambda _: statuses == [200] * 4 + [429] * 4)
    trial.count(lambda version: curl(version, f"{APP}/login", "--interface", "127.0.2.1").status == 200)


def sessions(trial: Trial) -> None:
    first = curl("2", APP)
    cookie = first.header("set-cookie").partition(";")[0]

    def same_session(version: str) -> bool:
        response = curl(version, APP, "--cookie", cookie)
        return response.header("got-port") == first.header("got-port") and response.header("got-cookie") == "a=1"

    with trial.repeating(same_session):
        trial.reload("export=", "report=", lambda _: True)


def tls_facts(trial: Trial) -> None:
    def respond_with_version(handler: StreamRequestHandler) -> None:
        length = int.from_bytes(handler.rfile.read(16)[14:], "big")
        fields = handler.rfile.read(length)[12:]
        version = b""
        while fields:
            end = 3 + int.from_bytes(fields[1:3], "big")
            if fields[0] == PP2_TYPE_SSL and fields[3] & PP2_CLIENT_SSL:
                version = fields[11:end]
            fields = fields[end:]
        while handler.rfile.readline().strip():
            pass
        handler.wfile.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + version)

    def older(version: str) -> bool:
        return curl(version, "https://mail.example.org", "--tls-max", "1.2").has(b"TLSv1.2")

    def newer(version: str) -> bool:
        return curl(version, "https://mail.example.org").has(b"TLSv1.3")

    with listening(9005, respond_with_version):
        trial.require(newer)
        trial.count(older, newer)


def agent(trial: Trial) -> None:
    line = b"ready\n"

    def send_line(handler: StreamRequestHandler) -> None:
        handler.wfile.write(line)

    def served(version: str) -> bool:
        return port(version, APP) != ""

    def gets_clients() -> bool:
        return any(port("2", APP) == "9001" for _ in range(20))

    with listening(9999, send_line), trial.repeating(served):
        line = b"drain\n"
        until("the drain", lambda: not gets_clients() or None)
        trial.restart(9001)
        trial.require(lambda _: not gets_clients())
        line = b"ready 50%\n"
        until("the server to return", lambda: gets_clients() or None)

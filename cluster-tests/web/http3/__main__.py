"""Runs real HTTP/3 clients across an apply, upgrades and a switchover, and fails if any request does.

Arguments: the folder for files and logs, then cases as CLIENT:NETWORK (default: all).
The server and the rounds are those of the check of HTTP/2.
"""

import json
import os
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from ..http2.__main__ import issue_certificate
from ..http2.progress import Progress
from ..http2.servers import http_server
from ..machine import WWW, Machine
from .clients import CLIENTS
from .network import OWN_ADDRESS, VIPS, build_network, lossy_path
from .pair import Pair

NETWORKS = ["ipv4", "ipv6", "lossy"]
ROUNDS_PER_STEP = 2
STEP_TIMEOUT = 180


def logged_requests(case: str) -> list[dict[str, str | int]]:
    lines = (WWW / f"{case}.access.log").read_text().splitlines(keepends=True)
    return [entry for entry in (json.loads(line) for line in lines if line.endswith("\n")) if "method" in entry]


def check(machine: Machine, client: str, network: str) -> str:
    case, progress = f"{client}-{network}", Progress()
    vip = VIPS["ipv6" if network == "ipv6" else "ipv4"]
    machine.write("hosts", f"127.0.0.1 localhost\n{vip} app.example.org\n")
    with ExitStack() as stack:
        stack.enter_context(http_server(progress, OWN_ADDRESS))
        pair = stack.enter_context(Pair(machine, case, vip))
        if network == "lossy":
            stack.enter_context(lossy_path(machine, vip))
        process = stack.enter_context(machine.process(case, CLIENTS[client](machine)))

        def wait_for(what: str, condition: Callable[[], bool]) -> None:
            deadline = time.monotonic() + STEP_TIMEOUT
            while not condition():
                assert progress.result in (None, "ok"), f"before {what}: {progress.result}"
                assert not process.poll(), f"before {what}: {(WWW / f'{case}.log').read_text()}"
                assert time.monotonic() < deadline, f"waited {STEP_TIMEOUT} s for {what}"
                time.sleep(0.1)

        def has_rounds(configuration: str) -> bool:
            """Only those over HTTP/3 count, because browsers fall back silently."""
            # Firefox opens no second connection of HTTP/3 while the held request keeps the first.
            may_use_tcp = client == "firefox" and configuration in ("upgraded", "moved")
            requests = [it for it in logged_requests(case) if it["protocol"] == "HTTP/3.0" or may_use_tcp]
            ports = {str(it["client_port"]) for it in requests}
            return sum(port in ports for port in progress.ports(configuration)) >= ROUNDS_PER_STEP

        def apply(configuration: str) -> None:
            pair.apply(configuration)
            wait_for(f"rounds once {configuration}", lambda: has_rounds(configuration))

        wait_for("the first rounds", lambda: "/held" in progress.open and has_rounds("first"))
        apply("applied")
        pair.command("lb2", "upgrade")
        pair.command("lb1", "upgrade")
        # Only the new process gets this configuration, so these rounds prove that the client has followed the GOAWAY.
        apply("upgraded")
        pair.command("lb1", "switchover", "--yes")
        apply("moved")
        # The second half of the held response comes from the old process of the former holder.
        progress.stop.set()
        wait_for("the client's end", lambda: progress.result == "ok" or process.poll() == 0)
        wait_for("the held request's line", lambda: any(it["path"] == "/held" for it in logged_requests(case)))
    assert progress.begun.count("/held") == 1, "the long request was repeated"
    requests = [it for it in logged_requests(case) if it["path"] in ("/held", "/round", "/data", "/echo")]
    for request in requests:
        assert request["status"] == 200, f"in the access log: {request}"
        assert request["path"] != "/held" or request["protocol"] == "HTTP/3.0", f"in the access log: {request}"
    over_quic = sum(it["protocol"] == "HTTP/3.0" for it in requests)
    return f"{over_quic} of {len(requests)} requests over HTTP/3"


def main() -> int:
    folder = Path(sys.argv[1])
    failures = 0
    if os.geteuid() != 0:
        sys.exit("this check needs root: in a user namespace, the kernel may refuse the rules of a move")
    with Machine.enter(folder, as_real_root=True) as machine:
        issue_certificate(machine)
        build_network(machine)
        for case in sys.argv[2:] or [f"{client}:{network}" for network in NETWORKS for client in CLIENTS]:
            start = time.monotonic()
            try:
                outcome = check(machine, *case.split(":"))
            except AssertionError as error:
                outcome = f"FAILED: {error}"
                failures += 1
            print(f"{case} ({time.monotonic() - start:.0f} s): {outcome}")
    print(f"{failures} failed. Files and logs: {folder}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

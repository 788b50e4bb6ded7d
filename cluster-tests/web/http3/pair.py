"""A pair of nodes with one site."""

import shutil
import subprocess
from contextlib import ExitStack

from oracle.lab import PLAIN, until

from ..machine import WWW, Machine
from .network import NODES, OWN_ADDRESS

NODE = """
name = "{name}"
state_dir = "{folder}/{name}"
api = "{folder}/{name}.sock"
interface = "eth0"
priority = {priority}
[cluster]
name = "check"
insecure = true
member = [{{ id = 1, name = "lb1", address = "{lb1}:7300" }}, {{ id = 2, name = "lb2", address = "{lb2}:7300" }}]
"""
# Browsers learn of HTTP/3 from a response over TCP, so this page waits until they use it.
START_PAGE = (
    "<script type=module>do { performance.clearResourceTimings(); await (await fetch('/start?' + Date.now())).text();"
    " await new Promise(done => setTimeout(done, 200)) }"
    " while (performance.getEntriesByType('resource').at(-1)?.nextHopProtocol != 'h3'); location = '/'</script>"
)
CLUSTER = """
[[vip]]
name = "www"
address = "{vip}"
id = 51
preempt = false

[[site]]
names = ["app.example.org"]
listen = ["{listen}:443"]
tls = {{ certificate = "{folder}/app.pem" }}
servers = ["{server}"]
log = "{folder}/{case}.access.log"
http.http3 = true
http.request_headers = {{ X-Configuration = "{configuration}", X-Port = "{{client_port}}" }}
rule = [{{ path = "/start", respond = 200, file = "{folder}/start.html" }}]
"""


class Pair(ExitStack):
    def __init__(self, machine: Machine, case: str, vip: str) -> None:
        super().__init__()
        self.machine, self.case, self.vip = machine, case, vip

    def __enter__(self) -> "Pair":
        self.machine.write("start.html", START_PAGE)
        self.machine.write(f"{self.case}.access.log", "")
        for name, priority in zip(NODES, (150, 100)):
            shutil.rmtree(WWW / name, ignore_errors=True)
            self.machine.write(f"{name}.toml", NODE.format(name=name, folder=WWW, priority=priority, **NODES))
            command = ["ip", "netns", "exec", name, str(self.machine.program), "run", "--config", f"{WWW}/{name}.toml"]
            self.enter_context(self.machine.process(f"{self.case}.{name}", command))
            self.callback(self.stop, name)
        until("a quorum", lambda: "quorum=2/2" in self.run("lb1", "status").stdout or None)
        self.apply("first")
        until("a holder", lambda: "active=lb1" in self.run("lb1", "status").stdout or None)
        return self

    def stop(self, name: str) -> None:
        """An upgrade leaves processes that this one has not started."""
        processes = self.machine.run(f"ip netns pids {name}").split()
        subprocess.run(["kill", *processes], capture_output=True)
        until(f"the end of {name}", lambda: not self.machine.run(f"ip netns pids {name}") or None)

    def run(self, name: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
        command = [str(self.machine.program), "--api", f"{WWW}/{name}.sock", *arguments]
        return subprocess.run(command, cwd=WWW, capture_output=True, text=True)

    def command(self, name: str, *arguments: str) -> None:
        done = self.run(name, *arguments)
        assert done.returncode == 0, f"cygnet {arguments[0]} on {name}: {done.stdout}{done.stderr}"

    def apply(self, configuration: str) -> None:
        listen = f"[{self.vip}]" if ":" in self.vip else self.vip
        values = {"vip": self.vip, "listen": listen, "server": f"{OWN_ADDRESS}:{PLAIN}", "case": self.case}
        self.machine.write("cluster.toml", CLUSTER.format(folder=WWW, configuration=configuration, **values))
        self.command("lb1", "config", "apply", "--yes", "--wait=10", "cluster.toml")

"""A machine of its own in namespaces, on which proxies take turns at ports 80 and 443."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from oracle.lab import Lab

# The run's folder is mounted here, so that configurations can have fixed paths.
WWW = Path("/var/www")
HOSTS = [f"{name}.example.org" for name in ("app", "git", "dav", "wiki")]
UNSHARE = "unshare --net --pid --fork --kill-child --mount-proc".split()


def listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


class Machine(Lab):
    @classmethod
    def enter(cls, folder: Path, as_real_root: bool = False) -> "Machine":
        """Restarts this program in new namespaces. Empties `folder`, which then gets all files and logs."""
        if "CYGNET_WEB_INSIDE" not in os.environ:
            environment = {name: os.environ[name] for name in ("PATH", "CYGNET_BIN")}
            environment |= {"CYGNET_WEB_INSIDE": "1", "HOME": str(WWW), "PYTHONUNBUFFERED": "1"}
            user = [] if as_real_root else ["--map-root-user"]
            os.execvpe(UNSHARE[0], [*UNSHARE, *user, *sys.orig_argv], environment)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        subprocess.run(["mount", "--bind", folder, WWW], check=True)
        machine = cls(Path(os.environ["CYGNET_BIN"]).resolve(), WWW)
        machine.run("ip link set lo up")
        machine.run("mount -t tmpfs nginx /var/lib/nginx")
        machine.write("hosts", f"127.0.0.1 localhost {socket.gethostname()} {' '.join(HOSTS)}\n")
        machine.run("mount --bind hosts /etc/hosts")
        machine.write("resolv.conf", "nameserver 127.0.0.1\n")
        machine.run("mount --bind resolv.conf /etc/resolv.conf")
        machine.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=example.org"
            " -addext subjectAltName=DNS:*.example.org -keyout site.pem -out site.pem"
        )
        os.environ["GIT_SSL_CAINFO"] = str(WWW / "site.pem")
        return machine

    @contextmanager
    def daemon(self, name: str, port: int, command: list[str]) -> Iterator["subprocess.Popen[bytes]"]:
        with self.process(name, command) as process:
            self.await_start(name, process, lambda: listens(port) or None)
            try:
                yield process
            finally:
                # A killed master would leave its workers on the port.
                process.terminate()
                process.wait(60)

    @contextmanager
    def proxy(self, name: str, file: str) -> Iterator["subprocess.Popen[bytes]"]:
        commands = {
            "nginx": ["nginx", "-g", f"daemon off; user root; pid {WWW}/nginx.pid;", "-c"],
            "HAProxy": ["haproxy", "-W", "-db", "-f"],
            "Cygnet": [str(self.program), "run"],
        }
        shutil.rmtree(WWW / ".local/state/cygnet", ignore_errors=True)
        with self.daemon(name, 443, [*commands[name], str(WWW / file)]) as process:
            yield process

"""Runs the same clients behind nginx and behind its imported file, and fails if they see a difference.

scripts/test/apps.sh installs the applications, and passes the target folder.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from ..curl import VERSIONS
from ..machine import WWW, Machine
from . import servers
from .browser import chromium
from .clients import Client, django, gitea, oauth2_proxy, radicale

VISITS = [(visit, version) for visit in (django, gitea, radicale, oauth2_proxy) for version in VERSIONS]
# The notes by which REDbot confirms that a feature works. It ignores /etc/hosts, so it gets the default site.
CONFIRMATIONS = {
    "https://127.0.0.1/firmware.bin": {"INM_304", "IMS_304", "RANGE_CORRECT"},
    "https://127.0.0.1/static/admin/css/base.css": {"INM_304", "IMS_304", "CONNEG_GZIP_GOOD"},
    "https://127.0.0.1/report": {"INM_304", "CONNEG_GZIP_GOOD"},
}


def visit_all(machine: Machine, proxy: str) -> tuple[dict[str, str], list[str]]:
    """Returns what the clients have recorded, and their faults."""
    record: dict[str, str] = {}
    faults: list[str] = []
    for visit, version in [*VISITS, (chromium, "2")]:
        name = f"{visit.__name__}, HTTP/{version}"
        print(f"{proxy}: {name}")
        client = Client(machine, version)
        try:
            visit(client)
        except Exception as error:
            client.faults.append(f"{error} {getattr(error, 'stderr', '')}")
        record |= {f"{name}: {step}": value for step, value in client.record.items()}
        faults += [f"{proxy}: {name}: {fault}" for fault in client.faults]
    machine.write(f"{proxy}.json", json.dumps(record, indent=1))
    return record, faults


def redbot(machine: Machine) -> Iterator[str]:
    """Yields REDbot's errors and warnings, and the confirmations that are missing."""
    for url, confirmations in CONFIRMATIONS.items():
        print(f"REDbot: {url}")
        entry = json.loads(machine.run(f"redbot --output-format har {url}"))["log"]["entries"][0]
        notes = [note for parent in entry["_red_messages"] for note in (parent, *parent.get("subnotes", []))]
        for note in notes:
            # The configuration gives one file no lifetime.
            if note["level"] in ("BAD", "WARN") and note["note_id"] != "FRESHNESS_HEURISTIC":
                yield f"REDbot: {url}: {note['summary']}"
        for missing in confirmations - {note["note_id"] for note in notes}:
            yield f"REDbot: {url}: no {missing}"


def main() -> int:
    folder = Path(sys.argv[1]) / "apps-check"
    with Machine.enter(folder) as machine:
        servers.start(machine)
        with machine.proxy("nginx", "nginx.conf"):
            expected, faults = visit_all(machine, "nginx")
        command = [str(machine.program), "config", "import", str(WWW / "nginx.conf"), "--to", str(WWW / "imported")]
        report = json.loads(subprocess.run([*command, "-o", "json"], stdout=subprocess.PIPE).stdout)
        # Only requests for HTML are redirected to the login.
        losses = [note for note in report["notes"] if note["verdict"] == "lost"]
        faults += [f"the import loses {it}" for it in losses if not it["directive"].startswith("error_page 401")]
        with machine.proxy("Cygnet", "imported/cluster.toml"):
            found, own_faults = visit_all(machine, "Cygnet")
            faults += [*own_faults, *redbot(machine)]
    for step, value in expected.items():
        if found.get(step) != value:
            faults.append(f"{step}\n  nginx:  {value}\n  Cygnet: {found.get(step)}")
    print(*faults, f"{len(expected)} values compared, {len(faults)} faults. Files and logs: {folder}", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())

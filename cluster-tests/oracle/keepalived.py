"""Generates tracked scripts, and compares their exit status with the `[vip.check]` that they become.

Each script and its check meet the same agents, which stand for the states of a local program.
"""

import json
import subprocess
import tomllib
from collections.abc import Iterator

from .case import Dice
from .findings import Finding, Tally
from .lab import Lab

AGENT_PORT = 8008
REDIRECTING = 8106
LOGIN = "Basic YW5uYTpzZWNyZXQ="
# The port, state and response of each agent. Nothing listens on the last port.
AGENTS = {
    8101: ("primary", "status 200 content-type text/plain string role=primary"),
    8102: ("replica", "status 200 content-type text/plain string role=replica"),
    8103: ("failing primary", "status 503 content-type text/plain string role=primary"),
    8104: ("without the path", "status 404 content-type text/plain string none"),
    8105: ("without content", "status 204"),
    REDIRECTING: ("redirecting", "status 302 hdr Location http://127.0.0.1:8109/"),
    8107: ("with a password", f"status 401 unless {{ hdr(authorization) '{LOGIN}' }}"),
    8109: ("dead", ""),
}
MAINTENANCE = "maintenance"

CONFIGURATION = """
vrrp_script tracked {{
    script "{script}"
    interval 5
}}
vrrp_instance main {{
    interface lo
    virtual_router_id 51
    virtual_ipaddress {{
        192.0.2.100
    }}
    track_script {{
        tracked
    }}
}}
"""


def start_agents(lab: Lab) -> None:
    lines = ["global", " nbthread 1", " maxconn 100", "defaults", " mode http", " timeout client 1m"]
    for port, (_, response) in AGENTS.items():
        if response:
            lines += [f"frontend p{port}", f" bind 127.0.0.1:{port}", f" http-request return {response}"]
            lines += [" http-request return status 200"] if "unless" in response else []
    lab.serve("agents", "\n".join(lines) + "\n", 8107)


def command(dice: Dice) -> str:
    """A command whose exit status is the verdict."""
    url = dice.pick("http://127.0.0.1:$PORT/role", "localhost:${PORT}/role", '"http://127.0.0.1:$PORT"')
    option = dice.pick_or_lose(["", "", "-m 2", "--max-time 2", "-I"], ["-u anna:secret", "-L", "-X POST"])
    curl = f"curl {dice.pick('-s', '-sf', '--silent --fail', '-fsS')} {option} {url}"
    status = f"$({curl} -o /dev/null -w '%{{http_code}}')"
    return dice.pick_or_lose(
        [
            curl,
            f"{curl} -o /dev/null",
            f"{curl} > /dev/null 2>&1",
            f"{curl} | grep -q {dice.pick('role=primary', 'primary', '-F primary')}",
            f'[ "{status}" {dice.pick("= 200", "-eq 200", "!= 000", "-lt 400")} ]',
            f"wget -q -t 1 -O /dev/null {url}",
            "bash -c \"</dev/tcp/127.0.0.1/$PORT\"",
        ],
        [
            f"! {curl}",
            f"{curl} | grep -qv replica",
            f"{curl} | grep -qi PRIMARY",
            f"{curl} | grep -q 'role=.rimary'",
            f"{curl} | cat",
            f"{curl} && test ! -f {MAINTENANCE}",
            f"{curl} || true",
        ],
    )


def generate(seed: int) -> str:
    dice = Dice(seed)
    test = command(dice)
    body = dice.pick_or_lose(
        [
            test,
            f"{test} || exit 1\nexit 0",
            f"set -e\n{test}\necho fine",
            f"if {test}; then\n    exit 0\nelse\n    exit 1\nfi",
            f'{test}\nif [ $? -ne 0 ]; then\n    echo "down" >&2\n    exit 1\nfi',
            f'fail() {{\n    echo "$*" 1>&2\n    exit 1\n}}\n{test} || fail "no response"',
        ],
        [
            f"{test}\nexit 0",
            f"{test}\necho done",
            f"[ -f {MAINTENANCE} ] && exit 1\n{test}",
            f"if {test}; then exit 1; fi",
            f"for attempt in 1 2; do {test} && exit 0; done\nexit 1",
        ],
    )
    return f"#!/bin/sh\nPORT={AGENT_PORT}\n{body}\n"


def compare(lab: Lab, _program: str, seed: int, tally: Tally) -> Iterator[Finding]:
    script = generate(seed)
    lab.write("check.sh", script)
    lab.write("keepalived.conf", CONFIGURATION.format(script=lab.folder / "check.sh"))
    imported = lab.translate("keepalived.conf")
    check = tomllib.loads(imported.cluster)["vip"][0].get("check")
    is_lost = any(note.verdict == "lost" for note in imported.notes)
    # A check that runs the script itself has nothing to be compared with.
    is_skipped = is_lost or (check is not None and "command" in check)
    tally.count_import(imported, 0 if is_skipped else len(AGENTS) + 1)
    if is_skipped:
        return
    if check is None:
        yield Finding("no check and no loss", seed, script, [], imported)
        return

    # A service runs the same check as a virtual address, and can have all agents as its servers.
    del check["address"]
    servers = [f"127.0.0.1:{port}" for port in AGENTS]
    lines = ["[[service]]", f'name = "s{seed}"', 'listen = ["127.1.0.1:81"]', f"servers = {json.dumps(servers)}"]
    lines += ["[service.check]", *(f"{key} = {json.dumps(value)}" for key, value in check.items())]
    states = lab.apply("\n".join(lines) + "\n")
    for port, in_maintenance in [*((port, False) for port in AGENTS), (min(AGENTS), True)]:
        if in_maintenance:
            lab.write(MAINTENANCE, "")
        text = script.replace(str(AGENT_PORT), str(port))
        passes = subprocess.run(["sh", "-c", text], cwd=lab.folder, capture_output=True).returncode == 0
        (lab.folder / MAINTENANCE).unlink(missing_ok=True)
        is_announced = port == REDIRECTING and any("without following" in it.message for it in imported.notes)
        if passes != states[f"127.0.0.1:{port}"] and not is_announced:
            state = "in maintenance" if in_maintenance else AGENTS[port][0]
            kind = f"only the {'script' if passes else 'check'} passes for an agent that is {state}"
            yield Finding(kind, seed, script, [], imported)

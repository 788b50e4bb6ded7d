"""Sends the requests of a generated case to the old proxy, and then to the Cygnet that was imported from it."""

from collections.abc import Callable, Iterator

from . import haproxy, judge, nginx, php, small
from .case import FOLDER, Case
from .client import CLOSED, observe
from .findings import Finding, Invalid, Tally
from .lab import Lab, Rejected

GENERATORS: dict[str, Callable[[int], Case]] = {
    "haproxy": haproxy.generate,
    "haproxy-small": small.for_haproxy,
    "nginx": nginx.generate,
    "nginx-small": small.for_nginx,
    "nginx-php": php.generate,
}


def compare(lab: Lab, generator: str, seed: int, tally: Tally) -> Iterator[Finding]:
    program = generator.partition("-")[0]
    run = lab.haproxy if program == "haproxy" else lab.nginx
    case, file = GENERATORS[generator](seed), f"{program}.conf"
    for name, text in {file: case.configuration, **case.files}.items():
        lab.write(name, text.replace(FOLDER, str(lab.folder)))
    try:
        with run(file) as old_states:
            # A pool whose servers are all down refuses requests by no rule.
            pools = {address.split(".")[2] for address in old_states}
            is_healthy = pools == {address.split(".")[2] for address, is_up in old_states.items() if is_up}
            requests = case.requests if is_healthy else []
            expected = observe(case.address, requests)
    except (Rejected, TimeoutError) as error:
        raise Invalid(str(error)) from error

    imported = lab.translate(file)
    tally.count_import(imported, len(requests))
    notes = imported.notes + judge.notes_of_manual(generator)

    def finding(kind: str, details: list[str]) -> Finding:
        return Finding(kind, seed, case.configuration, details, imported)

    if not imported.cluster:
        # The command has written nothing, or has reported a mistake for which its file is refused.
        return
    states = lab.apply(imported.cluster)
    changed = [server for server, is_up in states.items() if old_states.get(server, is_up) != is_up]
    for server in changed:
        if not judge.is_health_announced(server, case.configuration, notes):
            yield finding("health", [f"{server} is {'up' if states[server] else 'down'} only with Cygnet"])
    for request, old, new in zip(requests, expected, observe(case.address, requests)):
        for difference in judge.differences(request, old, new):
            follows_health = changed and (difference.aspect == "pool" or new["outcome"] in ("503", CLOSED))
            if not follows_health and not judge.is_announced(difference, notes):
                aspect = "outcome" if difference.aspect == judge.LET_IN else difference.aspect
                before, after = old.get(aspect, "nothing"), new.get(aspect, "nothing")
                kind = difference.aspect + (f": {before} became {after}" if aspect == "outcome" else "")
                yield finding(kind, [str(request), f"{aspect} with {program}: {before}, with Cygnet: {after}"])

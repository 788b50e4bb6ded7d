"""Finds the differences between two proxies that the report of the import has not announced."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from .case import OTHER_CASE
from .client import CLOSED, FILE, PASSED, SCRIPT, SOURCE, Observation, Request
from .lab import Note

LET_IN = "LET IN"
LOCATION = "response header location"
MANUAL = (Path(__file__).parents[2] / "docs/reference/import-nginx.md").read_text()
# The script that the generated files have as their fallback.
FRONT_SCRIPT = f"{SCRIPT} /app/index.php"


@dataclass(frozen=True)
class Difference:
    aspect: str
    request: Request
    old: Observation
    new: Observation


@dataclass(frozen=True)
class Announcement:
    """A note that matches `note` announces the differences in `aspects` for which `applies` holds."""

    note: str
    aspects: str
    applies: Callable[[Difference], object] = lambda _: True


def notes_of_manual(generator: str) -> list[Note]:
    """The differences that the manual announces once, instead of each report."""
    titles = ["What always differs"] * generator.startswith("nginx") + ["PHP"] * generator.endswith("php")
    sections = [MANUAL.split(f"\n## {title}\n")[1].partition("\n## ")[0] for title in titles]
    return [Note(0, "manual", "different", line) for it in sections for line in it.splitlines() if line[:1] == "-"]


def becomes(*outcomes: str) -> Callable[[Difference], bool]:
    return lambda it: it.new["outcome"] in outcomes


def was_closed(difference: Difference) -> bool:
    return difference.old["outcome"] == CLOSED


def has_odd_host(difference: Difference) -> object:
    return re.search(r"[A-Z:]|\.$", difference.request.host)


def has_odd_path(difference: Difference) -> object:
    return re.search(r"//|/\.\./|%[2-7][1-9A-F]|%0A", difference.request.path)


def has_needless_escape(difference: Difference) -> object:
    return re.search(r"%[2-7][1-9A-F]", difference.request.path)


def continues_a_segment(difference: Difference) -> object:
    return re.search(r"[^/]x$", difference.request.path)


def leads_to_the_same_host_and_path(difference: Difference) -> bool:
    old, new = (urlsplit(it.get(LOCATION, "")) for it in (difference.old, difference.new))
    hosts = {(it.hostname or "").rstrip(".") for it in (old, new)}
    return len(hosts) == 1 and old._replace(netloc="") == new._replace(netloc="")


def repeats_a_header(difference: Difference) -> bool:
    return any("\n" in header for header in difference.request.headers)


def has_forwarded_for(difference: Difference) -> bool:
    return any(header.lower().startswith("x-forwarded-for") for header in difference.request.headers)


def is_refused(difference: Difference) -> bool:
    return difference.new["outcome"] == CLOSED or difference.new["outcome"].startswith(("4", "5"))


def is_refused_for_case(difference: Difference) -> bool:
    return is_refused(difference) and any(part in difference.request.path for part in OTHER_CASE)


def is_missing(difference: Difference) -> bool:
    return difference.aspect not in difference.new


def named_the_server(difference: Difference) -> bool:
    return urlsplit(difference.old.get(LOCATION, "")).netloc == difference.old.get("request header host")


def wants_html(difference: Difference) -> bool:
    return difference.request.method == "GET" and "Accept: text/html" in difference.request.headers


def got_file(difference: Difference) -> bool:
    return difference.new.get("pool") == FILE


def got_index(difference: Difference) -> bool:
    return got_file(difference) and difference.new["body"].endswith("index.html")


def is_directory_redirect(difference: Difference) -> bool:
    has_slash = urlsplit(difference.old.get(LOCATION, "")).path.endswith("/")
    return difference.old["outcome"] == "301" and has_slash and not difference.request.path.endswith("/")


def appends_slash(difference: Difference) -> bool:
    path = urlsplit(difference.new.get(LOCATION, "")).path
    return difference.new["outcome"] == "301" and path == f"{difference.request.path}/"


def has_merged_slashes(difference: Difference) -> bool:
    return "//" in difference.request.path and "//" not in difference.new["target"]


def keeps_slashes(difference: Difference) -> bool:
    return "//" in difference.new["target"] and "//" not in difference.old["target"]


def falls_back(difference: Difference) -> bool:
    """Whether the fallback has got a request for which nginx has found no script or file to send."""
    request, old = difference.request, difference.old
    names_directory = "." not in request.path and old["outcome"] in ("301", "401", "403", "404")
    names_other_script = ".php/" in request.path and old["outcome"] == "404"
    is_missed = names_directory or names_other_script or old["outcome"] == "405" or old.get("pool") == SOURCE
    return is_missed and difference.new.get("pool") == FRONT_SCRIPT


def runs_index_for_post(difference: Difference) -> bool:
    own_index = f"{SCRIPT} /app{difference.request.path}index.php"
    return difference.old["outcome"] == "405" and difference.new["pool"] == own_index


def is_split_only_now(difference: Difference) -> bool:
    path = difference.request.path + difference.old.get("parameter script_name", "")
    return ".php/" in path and "parameter path_info" not in difference.old


def changes_refusal(difference: Difference) -> bool:
    refusals = ("403", "404", "405")
    return difference.old["outcome"] in refusals and difference.new["outcome"] in (*refusals, "413")


def moves_login(difference: Difference) -> bool:
    outcomes = {difference.old["outcome"], difference.new["outcome"]}
    return outcomes == {"401", "404"} and ".php" in difference.request.path


def had_source(difference: Difference) -> bool:
    return difference.old.get("pool") == SOURCE and is_refused(difference)


ROUTING = "outcome|pool"
HEADERS = "(request|response) header .*"

# Each `note` is searched in "VERDICT `DIRECTIVE` MESSAGE".
ANNOUNCEMENTS = [
    # A loss announces what its directive decides.
    Announcement(
        r"^lost .*(REFUSE|refused|status [45]|a password|stays closed|is not delivered|keep them all out)",
        ".*",
        is_refused,
    ),
    Announcement(r"^lost .*(service|site|server) \S* ?is left out", "outcome", is_refused),
    Announcement(r"^lost `(use_backend|\S+ allow|\S+ \w+ accept|map).*(does|do) not apply", ".*"),
    Announcement(r"^lost `\S+ set-src", ".*"),
    Announcement(r"^lost `(http-request (set|replace)-(path|query|method)|rewrite|set|proxy_method)", "target"),
    Announcement(r"^lost `(set .*the query|http-request set-query)", LOCATION),
    # The servers take their status from the query.
    Announcement(
        r"^lost `(set .*the query|http-request set-query)",
        "status|response header .*",
        lambda it: "missing" in it.request.target,
    ),
    Announcement(r"^lost `(\S+ \w+-header|proxy_set_header|proxy_pass_request|expires|option forw)", HEADERS),
    Announcement(r"^lost .*not rewritten", "target"),
    Announcement(r"^lost .*sets no cookie", "response header set-cookie"),
    Announcement(r"^lost .*lacks its body", "body"),
    # Both programs.
    Announcement(r"status 400", "outcome", lambda it: has_odd_path(it) and becomes("400")(it)),
    Announcement(r"case of the path is ignored|ignore case", f"outcome|{HEADERS}", is_refused_for_case),
    Announcement(r"instead of (a closed connection|no response)", "outcome", was_closed),
    Announcement(r"X-Forwarded-Proto", "request header x-forwarded-proto"),
    Announcement(r"get `?X-Forwarded-For", "request header x-forwarded-for"),
    Announcement(r"have X-Forwarded-For get the address", "request header x-forwarded-for", has_forwarded_for),
    Announcement(r"^lost .*whole segments", "target"),
    Announcement(r"^different `(?!http-request).*whole segments", f"{ROUTING}|target|{LOCATION}"),
    Announcement(r"whole segments", HEADERS, continues_a_segment),
    Announcement(r"sets `Vary`", "response header vary"),
    Announcement(
        r"compresses responses with status 200",
        "response header content-encoding",
        lambda it: it.old["status"] != "200",
    ),
    Announcement(
        r"buffers all|waits for the whole body|stays chunked", "request length", lambda it: it.request.is_chunked
    ),
    Announcement(
        r"only `;` ends it", "request header x-auth-user", lambda it: re.search(r"ID=|, id=|; id=1;", str(it.request))
    ),
    Announcement(r"removed from the requests of other peers", "request header x-real-ip", is_missing),
    # HAProxy.
    Announcement(r"^different .*digits of an encoded", ".*", lambda it: "%20" in it.request.path),
    Announcement(r"another rule after decoding", ".*", has_needless_escape),
    Announcement(r"no empty header", HEADERS, lambda it: it.old.get(it.aspect) == ""),
    Announcement(r"host also matches", ".*", has_odd_host),
    Announcement(r"slash is appended", LOCATION, lambda it: re.search(r"/$|\?", it.request.target)),
    Announcement(r"leading slashes", LOCATION, lambda it: it.request.path.startswith("//")),
    Announcement(r"repeated slashes may be merged", f"{ROUTING}|target|{HEADERS}", lambda it: "//" in it.request.path),
    Announcement(r"other spellings of the path", HEADERS, has_odd_path),
    Announcement(r"its own redirects and errors", "response header .*", lambda it: it.new["outcome"] != PASSED),
    Announcement(r"in its own errors too", "response header .*", becomes("400", "401", "429", "503")),
    Announcement(r"^lost .*only to the responses of servers", "response header .*"),
    Announcement(r"even if the client accepts no gzip", "request header accept-encoding", is_missing),
    Announcement(r"Cygnet's own body", "body"),
    Announcement(r"also sent if the URL has a query", ".*", lambda it: "?" in it.request.target),
    Announcement(r"^lost .*without the query", ".*", lambda it: "?" in it.request.target),
    Announcement(r"^lost .*(earlier rule that is lost|as the client sent them)", f"pool|target|{HEADERS}"),
    Announcement(r"gets status 401", f"outcome|{HEADERS}", becomes("401")),
    # nginx.
    Announcement(r"are corrected too", LOCATION, named_the_server),
    Announcement(r"HEAD get status 405", "outcome", lambda it: it.request.method != "GET" and becomes("405")(it)),
    Announcement(r"`Expires` is not set", "response header expires", is_missing),
    Announcement(r"media types and ETags", "response header (content-(type|encoding)|etag|accept-ranges)", got_file),
    Announcement(r"only with its final slash", "outcome", is_directory_redirect),
    Announcement(r"pass the index to a `return`", f"outcome|{LOCATION}", appends_slash),
    Announcement(r"dot files", ".*", lambda it: "/." in it.request.path and it.old.get("pool") == FILE),
    Announcement(r"PHP files", ".*", lambda it: it.old.get("pool") == FILE and it.old.get("body", "").endswith(".php")),
    Announcement(r"for HTML get the fallback", "outcome", lambda it: becomes("404")(it) and not wants_html(it)),
    Announcement(r"get the fallback, with this location's headers", "response header .*", got_index),
    Announcement(r"do not apply to a request for a directory", "response header .*", got_index),
    Announcement(r"^lost `try_files.*headers", "response header .*", got_file),
    Announcement(r"^lost .*files need the login", "outcome", becomes("401")),
    Announcement(r"405 .* headers of another location", "response header .*", becomes("405")),
    Announcement(r"redirected to the login", "outcome", lambda it: becomes("401")(it) and not wants_html(it)),
    Announcement(r"status 413 only", "outcome", lambda it: it.old["outcome"] == "413"),
    Announcement(r"`Server` header", "response header server", is_missing),
    Announcement(r"error responses get the header too", "response header x-internal"),
    Announcement(r"paths are not normalized", LOCATION, has_odd_path),
    Announcement(r"paths are not normalized", "target", lambda it: has_odd_path(it) and not keeps_slashes(it)),
    Announcement(r"paths are not normalized", ".*", lambda it: "%0A" in it.request.path),
    Announcement(r"paths are not normalized", "outcome", lambda it: has_odd_path(it) and becomes("401")(it)),
    Announcement(r"403 instead of 401", "outcome", lambda it: it.old["outcome"] == "401" and becomes("403")(it)),
    Announcement(r"^lost .*the proxy counts as the client", "request header .*", has_forwarded_for),
    Announcement(r"matches only a dot", "outcome", lambda it: "a-b" in it.request.path),
    Announcement(r"redirect (keeps|drops|has) the.* query", LOCATION, lambda it: "?" in it.request.target),
    Announcement(r"stays relative", LOCATION, leads_to_the_same_host_and_path),
    Announcement(r"several lines", ".*", repeats_a_header),
    Announcement(r"without `Host` get", "outcome", lambda it: not it.request.host and becomes("421")(it)),
    Announcement(r"unknown methods", ".*", lambda it: it.request.method == "XPOST"),
    # Scripts.
    Announcement(r"script also gets", "pool", falls_back),
    Announcement(r"another status among", "outcome", changes_refusal),
    Announcement(r"whether the script exists", "outcome", moves_login),
    Announcement(r"PHP files", "outcome", had_source),
    Announcement(r"with status 308", "outcome", lambda it: is_directory_redirect(it) and becomes("308")(it)),
    Announcement(r"without an index count", "outcome", lambda it: is_directory_redirect(it) and is_refused(it)),
    Announcement(
        r"a further script|only resembles",
        "outcome",
        lambda it: re.search(r"\.php/.*\.php|\.PHP", it.request.path) and becomes("404")(it),
    ),
    Announcement(r"as its `PATH_INFO`", "parameter (path_info|script_name)", is_split_only_now),
    Announcement(r"that of the fallback", "parameter query_string", lambda it: "/index.php/" in it.request.path),
    Announcement(r"^lost .*has as a fallback", "response header .*"),
    Announcement(r"is not split", "parameter (script_name|path_info)", lambda it: ".php/" in it.request.path),
    Announcement(r"^lost .*request's own query", "parameter query_string"),
    Announcement(
        r"^lost `index .*stands? for \w+ directory", f"{ROUTING}|parameter .*", lambda it: "." not in it.request.path
    ),
]
# The only notes that excuse a request which reaches a server although the old proxy kept it out.
OPENINGS = [
    # The server gets the merged path, which the client could have requested itself.
    Announcement(r"repeated slashes may be merged", LET_IN, has_merged_slashes),
    Announcement(r"script also gets", LET_IN, falls_back),
    Announcement(r"gets the fallback instead of status 403", LET_IN, lambda it: "." not in it.request.path),
    Announcement(r"the next index may stand", LET_IN, got_index),
    Announcement(r"pass the index to a `return`", LET_IN, got_index),
    Announcement(r"skips a static index", LET_IN, runs_index_for_post),
    Announcement(r"only with its final slash", LET_IN, is_directory_redirect),
    Announcement(r"PROTECTION LOST: .*several lines", LET_IN, repeats_a_header),
    Announcement(
        r"servers get all methods but GET",
        LET_IN,
        lambda it: it.request.method != "GET" and it.old["outcome"] in ("301", "405"),
    ),
]


def is_announced(difference: Difference, notes: list[Note]) -> bool:
    texts = [f"{note.verdict} `{note.directive}` {note.message}" for note in notes]
    return any(
        re.fullmatch(it.aspects, difference.aspect)
        and it.applies(difference)
        and any(re.search(it.note, text) for text in texts)
        for it in (OPENINGS if difference.aspect == LET_IN else ANNOUNCEMENTS)
    )


def differences(request: Request, old: Observation, new: Observation) -> Iterator[Difference]:
    """Where a request ends differently, its other aspects follow from that, and are left out."""
    if new["outcome"] == PASSED != old["outcome"]:
        yield Difference(LET_IN, request, old, new)
        return
    aspects = [it for it in sorted(old.keys() | new.keys()) if old.get(it) != new.get(it)]
    # Servers get HTTP/1.1, which needs a `Host`. So Cygnet makes one up, and other headers may contain it.
    details = aspects if request.host else []
    for aspect in [it for it in ("outcome", "pool") if it in aspects][:1] or details:
        yield Difference(aspect, request, old, new)


def is_health_announced(server: str, configuration: str, notes: list[Note]) -> bool:
    """Whether the report has a loss for the server itself, or for a line of a check."""
    lines = configuration.splitlines()
    lost = [lines[note.line - 1] for note in notes if note.verdict == "lost"]
    return any(server in line or "-check " in line for line in lost)

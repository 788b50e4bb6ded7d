"""Generates configurations of nginx that run scripts, from the parts of which the usual recipes consist."""

from .case import FOLDER, Case, Dice
from .client import FILE, OFFICE, SCRIPT, STRANGER, Request
from .nginx import TEMPORARY, block

REQUESTS = 40
SHOWN = "SCRIPT_NAME PATH_INFO QUERY_STRING REQUEST_URI REQUEST_METHOD CONTENT_LENGTH APP_ENV HTTP_X_ROLE".split()
SOURCE = f"""<?php
echo "{SCRIPT} ", strstr(__FILE__, "/app/"), "\\n";
foreach ({SHOWN} as $name) if (($_SERVER[$name] ?? "") !== "") echo "$name: $_SERVER[$name]\\n";
"""
SCRIPTS = [
    *(f"{directory}/index.php" for directory in ("", "/admin", "/uploads", "/blog", "/blog/private")),
    *["/api.php", "/secret.php", "/admin/tool.php", "/uploads/shell.php"],
]
# nginx sends the source of these, which is a loss in any case.
ODD_SCRIPTS = ["/uploads/shell.PHP", "/uploads/a.phtml"]
STATIC = [
    *["/a.css", "/page.html", "/docs/index.html", "/blog/index.html"],
    *["/uploads/photo.jpg", "/admin/a.css", "/bare/a.css"],
]
DIRECTORIES = ["/", "/", "/admin/", "/admin", "/uploads/", "/blog/", "/blog/private/", "/docs/", "/bare/", "/bare"]
MISSING = ["/post/1", "/admin/users", "/missing.php", "/missing.css", "/uploads/missing.jpg"]
ENDINGS = [*[""] * 8, "/x", "/x.php", "/x.css", "/a.php/b", "/"]
PARAMETERS = " ".join(
    f"fastcgi_param {name} ${variable};"
    for name, variable in {
        "QUERY_STRING": "query_string",
        "REQUEST_METHOD": "request_method",
        "CONTENT_LENGTH": "content_length",
        "SCRIPT_NAME": "fastcgi_script_name",
        "REQUEST_URI": "request_uri",
    }.items()
)


class Generator(Dice):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.directory = "odd/app" if self.has_losses else "plain/app"
        self.scripts = SCRIPTS + ODD_SCRIPTS * self.has_losses

    def guard(self) -> str:
        return self.pick(
            "deny all;", "return 403;", f"allow {OFFICE}; deny all;", "auth_basic Staff; auth_basic_user_file users;"
        )

    def header(self) -> str:
        return self.pick(*[""] * 5, "add_header X-Frame-Options DENY;", "expires max;", "client_max_body_size 1k;")

    def handler(self) -> list[str]:
        split = self.pick("", r"^(.+?\.php)(/.*)$", r"^(.+\.php)(/.+)$")
        lines = [
            PARAMETERS,
            f"fastcgi_split_path_info {split}; set $info $fastcgi_path_info;" if split else "",
            "fastcgi_param PATH_INFO $info;" if split else "",
            self.pick(*[""] * 3, "fastcgi_param APP_ENV prod;"),
            self.header(),
            f"fastcgi_pass unix:{FOLDER}/php.sock;",
        ]
        if self.chance(0.1):
            return [*lines, "fastcgi_param SCRIPT_FILENAME $document_root/index.php;"]
        test = self.pick(
            "",
            "try_files $uri =404;",
            "try_files $fastcgi_script_name =404;",
            "if (!-f $document_root$fastcgi_script_name) { return 404; }",
        )
        root = self.pick("$document_root", "$document_root", "$realpath_root", f"{FOLDER}/{self.directory}")
        return [*lines, test, f"fastcgi_param SCRIPT_FILENAME {root}$fastcgi_script_name;"]

    def files(self) -> list[str]:
        last = self.pick_or_lose(
            ["=404", "/index.php$is_args$args", "/index.php?$args", "/index.php$uri$is_args$args", "@front"],
            ["/index.php", "/index.php?q=$uri&$args"],
        )
        return [self.pick("", f"try_files $uri {last};", *[f"try_files $uri $uri/ {last};"] * 2), self.header()]

    def extra(self) -> list[str]:
        scripts = r"~ \.php$"
        head, lines = self.pick(
            (r"~ /uploads/.*\.php$", [self.pick("deny all;", "return 404;")]),
            ("^~ /uploads/", self.files()),
            ("= /secret.php", [self.guard(), *self.handler()]),
            ("/admin/", [self.guard(), *self.files(), *block(f"location {scripts}", self.handler())]),
            ("/admin", [self.guard()]),
            (r"~ ^/(admin|blog/private)/.*\.php$", [self.guard(), *self.handler()]),
            (r"~* \.(css|jpg|html)$", ["expires max;", self.files()[0]]),
            ("/blog/", [self.pick("rewrite ^ /index.php last;", *self.files()[:1])]),
        )
        return block(f"location {head}", lines)

    def case(self) -> Case:
        listed = r"~ ^/(index|api|blog/index)\.php(/|$)"
        scripts = self.pick_or_lose(
            [*[r"~ \.php$"] * 3, r"~* \.php$", r"~ \.php(/|$)", listed, "= /index.php"],
            [r"~ \.(php|html)$", "/api"],
        )
        extras = {lines[0]: lines for lines in self.some(0, 2, self.extra)}
        locations = [*extras.values(), block(f"location {scripts}", self.handler()), block("location /", self.files())]
        self.shuffle(locations)
        lines = [
            f"listen {self.address}:80; root {FOLDER}/{self.directory};",
            self.pick("", "index index.php;", "index index.php index.html;", "index index.html index.php;"),
            *(line for location in locations for line in location),
            self.pick("", r"location ~* ^.+\.php$ { return 404; }"),
        ]
        if any("@front" in line for line in lines):
            lines.append("location @front { rewrite ^ /index.php last; }")
        http = block("http", [" ".join(["access_log off;", *TEMPORARY]), *block("server", lines)])
        requests = [self.script_request() for _ in range(REQUESTS)]
        contents = {path: SOURCE for path in self.scripts} | {path: f"{FILE} {path}" for path in STATIC}
        files = {self.directory + path: text for path, text in contents.items()}
        return Case("\n".join(["events {}", *http]) + "\n", self.address, requests, files)

    def script_request(self) -> Request:
        path = self.choice(self.pick(self.scripts, self.scripts, DIRECTORIES, STATIC, MISSING))
        method = self.pick(*["GET"] * 4, "POST")
        return Request(
            port=80,
            target=path + ("" if path.endswith("/") else self.choice(ENDINGS)) + self.pick("", "", "?a=1"),
            method=method,
            source=self.pick(OFFICE, STRANGER),
            headers=self.pick((), ("X-Role: admin",), ("X_Role: admin",)),
            body_bytes=self.pick(10, 2000) if method == "POST" else 0,
        )


def generate(seed: int) -> Case:
    return Generator(seed).case()

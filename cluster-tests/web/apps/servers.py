"""Sets the applications up, and starts them."""

import os
import random
import shutil
from pathlib import Path

from ..machine import WWW, Machine

USER = "anna"
PASSWORD = "only-for-a-test"
EMAIL = "anna@example.org"
UPLOAD = WWW / "upload"
UPLOAD_SIZE = 1_000_000
# Gitea does not run as root.
GITEA = f"unshare --map-user=65534 env USER=nobody gitea --work-path {WWW}/gitea --config {WWW}/gitea.ini"
DAEMONS = [
    ("gunicorn", 8000, "gunicorn --workers 3 --preload --graceful-timeout 1 project.wsgi"),
    ("gitea", 3000, f"{GITEA} web"),
    (
        "radicale",
        5232,
        "radicale --config= --server-hosts 127.0.0.1:5232 --storage-filesystem-folder calendars"
        " --auth-type htpasswd --auth-htpasswd-filename users --auth-htpasswd-encryption plain",
    ),
    ("provider", 9400, "oidc-provider-mock"),
    ("oauth2-proxy", 4180, "oauth2-proxy --config oauth2-proxy.cfg"),
]


def start(machine: Machine) -> None:
    shutil.copytree(Path(__file__).with_name("files"), WWW, dirs_exist_ok=True)
    UPLOAD.write_bytes(random.randbytes(UPLOAD_SIZE))
    machine.write("users", f"{USER}:{PASSWORD}\n")
    set_up_django(machine)
    machine.run(f"{GITEA} migrate")
    machine.run(f"{GITEA} admin user create --admin --username {USER} --password {PASSWORD} --email {EMAIL}")
    machine.run("git init --initial-branch feature/x source")
    # git sends a pack in chunks if it exceeds 1 MiB.
    (WWW / "source/large").write_bytes(random.randbytes(3_000_000))
    machine.run("git -C source add large")
    machine.run(f"git -C source -c user.name={USER} -c user.email={EMAIL} commit --message first")
    for name, port, command in DAEMONS:
        machine.enter_context(machine.daemon(name, port, command.split()))


def set_up_django(machine: Machine) -> None:
    machine.run("django-admin startproject project .")
    (WWW / "views.py").replace(WWW / "project/urls.py")
    with open(WWW / "project/settings.py", "a") as settings:
        settings.write(f"DEBUG = False\nALLOWED_HOSTS = ['*']\nSTATIC_ROOT = '{WWW}/static'\n")
    os.environ["DJANGO_SUPERUSER_PASSWORD"] = PASSWORD
    for command in "migrate", "collectstatic", f"createsuperuser --username {USER} --email {EMAIL}":
        machine.run(f"python3 manage.py {command} --no-input")
    (WWW / "public").mkdir()
    machine.write("public/robots.txt", "User-agent: *\n")
    shutil.copy(UPLOAD, WWW / "public/firmware.bin")

#!/bin/sh
# curl, aioquic, Chromium and Firefox over HTTP/3 (cluster-tests/web/http3). Arguments: the cases, such as firefox:lossy.
# Installs aioquic below the target folder first, and unpacks the curl of Debian 13. CYGNET_BIN names the program.
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"
mkdir -p "$TARGET/http3"
folder=$(realpath "$TARGET/http3")
CYGNET_BIN=$(realpath "${CYGNET_BIN:-$TARGET/debug/cygnet}")
export CYGNET_BIN

if [ ! -e "$folder/installed" ]; then
    /usr/bin/python3 -m venv --system-site-packages "$folder/venv"
    "$folder/venv/bin/pip" install --quiet --no-compile aioquic==1.11.0
    touch "$folder/installed"
fi
exec cluster-tests/bench/peers.sh trixie env --chdir cluster-tests "$folder/venv/bin/python" -B -m web.http3 "$folder/check" "$@"

#!/bin/sh
# Django, Gitea, Radicale and oauth2-proxy behind nginx and behind its imported file (cluster-tests/web/apps).
# Installs them below the target folder first, from PyPI and conda-forge. CYGNET_BIN names the program.
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"
mkdir -p "$TARGET/apps"
apps=$(realpath "$TARGET/apps")
CYGNET_BIN=$(realpath "${CYGNET_BIN:-$TARGET/debug/cygnet}")
export CYGNET_BIN
cd cluster-tests

if ! cmp -s web/apps/conda.txt "$apps/conda.txt"; then
    have micromamba || die "micromamba is needed to install Gitea and oauth2-proxy: https://mamba.readthedocs.io"
    micromamba create --yes --quiet --root-prefix "$apps/mamba" --prefix "$apps/conda" \
        --override-channels --channel conda-forge --no-deps --file web/apps/conda.txt
    cp web/apps/conda.txt "$apps"
fi
if ! cmp -s web/apps/requirements.txt "$apps/requirements.txt"; then
    python3 -m venv "$apps/venv"
    "$apps/venv/bin/pip" install --quiet --no-compile --requirement web/apps/requirements.txt
    cp web/apps/requirements.txt "$apps"
fi
PATH=$apps/venv/bin:$apps/conda/bin:$PATH exec python3 -B -m web.apps "$(dirname -- "$apps")"

#!/bin/sh
# Checks the types, lints and format of the status page. Installs the tools below the target folder first.
#
#   scripts/page-lint.sh           check
#   scripts/page-lint.sh --write   also format, and fix what can be fixed
set -eu
. "$(dirname -- "$0")/common.sh"
cd "$ROOT"
mkdir -p "$TARGET/page-tools"
tools=$(cd "$TARGET/page-tools" && pwd)
cd node/daemon/src/reporting/dashboard

if ! cmp -s package-lock.json "$tools/installed.json"; then
    cp package.json package-lock.json "$tools"
    (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
    cp package-lock.json "$tools/installed.json"
fi
"$tools/node_modules/.bin/biome" check --error-on-warnings "$@"
"$tools/node_modules/.bin/tsc"

#!/bin/sh
# `cargo install --git` of the last commit gives a program that runs a pair. The arguments go to `cargo install`, such as --debug.
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"

OUT=$TARGET/cargo-install-check
cargo install --git "file://$ROOT" --locked --force --root "$OUT" --target-dir "$TARGET" "$@" cygnet
"$ROOT/packaging/checks/pair.sh" "$OUT/bin/cygnet"
say "cargo-install-check: passed"

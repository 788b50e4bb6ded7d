#!/bin/sh
# All tests that have to do with TLS, on a program built with the feature fast-tls (AWS-LC): the same tests that
# scripts/test/run.sh runs with the system's OpenSSL. Exits with the status of the first that failed.
#
#   PROFILE=dev      cargo profile (dev or release)
#   TEST_ARGS=...    handed to the runner, for instance a name
#
# The build has a folder of its own: the features of dependencies differ, and each change would build everything anew.
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"

profile
FAST=$TARGET/fast-tls
# The same random cases each time, as in scripts/test/run.sh.
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" CYGNET_SEED="${CYGNET_SEED:-1}"
cargo nextest --version >/dev/null 2>&1 || die "cargo-nextest is needed: cargo install cargo-nextest --locked"

# Units, and whole nodes by the word of sslscan and the openssl command, which use the system's library.
result=0
# shellcheck disable=SC2086 # words
cargo nextest run --target-dir "$FAST" --cargo-profile "$PROFILE" --locked --no-fail-fast \
    -p cygnet -p cygnet-cli -p cygnet-traffic -p cygnet-pen -p cygnet-netlink \
    --features cygnet/fast-tls,cygnet-traffic/fast-tls,cygnet-netlink/fast-tls \
    -E 'not package(cygnet-netlink) + test(/^tls::/)' ${TEST_ARGS:-} || result=$?
# Scenarios: the lab is built as always, and is a client with the system's library.
CYGNET_BIN=$(readlink -f "$FAST/$folder/cygnet")
export CYGNET_BIN
# shellcheck disable=SC2086
cargo nextest run --cargo-profile "$PROFILE" --locked --no-fail-fast --workspace --exclude cygnet-bench --test lab \
    -E 'test(/^pen(_compat)?::/) + test(/tls/)' ${TEST_ARGS:-} || result=$?
exit "$result"

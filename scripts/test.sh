#!/bin/sh
# All tests, and their totals. Exits with the runner's status.
#
#   PROFILE=dev      cargo profile (dev or release)
#   TEST_ARGS=...    handed to the runner, for instance a name
#   PACKAGE=...      this package only (cygnet-cluster-tests: the scenarios)
#   NEXTEST_PROFILE=quick  a choice of them (.config/nextest.toml)
#   CYGNET_RUNS=N    how often the scenarios repeat what they measure
#   CYGNET_SEEDS=N   how many runs the simulator makes
#   PROPTEST_RNG_SEED=N, CYGNET_SEED=N   other random cases
#
# The dev profile is the default: it checks overflows and debug assertions; the gaps that the cluster tests measure are made
# of timers (50 ms advertisements), not of CPU.
set -eu
. "$(dirname -- "$0")/common.sh"
cd "$ROOT"

profile
LOG=$TARGET/test.log
TOTALS=$TARGET/test-totals.txt
# The scenarios write what they measured here; shown at the end, since a runner hides the output of what passes.
CYGNET_FIGURES=$TARGET/figures.txt
export CYGNET_FIGURES
mkdir -p "$TARGET"
: >"$LOG"
rm -f "$TOTALS" "$CYGNET_FIGURES"

# The same random cases each time, so that a change is what fails and not luck. Who repeats things looks for new ones.
if [ -z "${CYGNET_RUNS:-}" ]; then
    PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} CYGNET_SEED=${CYGNET_SEED:-1}
    export PROPTEST_RNG_SEED CYGNET_SEED
fi

# Cluster tests start the real programs. They come with the tests of their packages; built without them they would have other features
# of their dependencies, and be compiled twice.
cargo test --workspace --no-run --profile "$PROFILE" --locked
CYGNET_BIN=${CYGNET_BIN:-$TARGET/$folder/cygnet}
export CYGNET_BIN

# Runs a command, shows its output as it comes, keeps a copy; the status is the command's, not tee's.
logged() {
    rm -f "$LOG.status"
    {
        status=0
        "$@" || status=$?
        echo "$status" >"$LOG.status"
    } 2>&1 | tee -a "$LOG"
    return "$(cat "$LOG.status")"
}

# The sum over all "test result:" lines of cargo test.
sum_results() {
    awk '/^test result:/ { for (i = 2; i <= NF; i++) {
            if ($i ~ /^passed/) passed += $(i - 1)
            if ($i ~ /^failed/) failed += $(i - 1)
            if ($i ~ /^ignored/) ignored += $(i - 1) } }
        END { printf "%d tests run: %d passed, %d failed, %d ignored\n", passed + failed, passed, failed, ignored }' "$1"
}

# Most tests wait for timers of their own, hence more of them than processors. The published limits hold for one at a time.
threads=$(($(nproc) * 2))
if [ -n "${CYGNET_RUNS:-}" ]; then threads=1; fi

result=0
if cargo nextest --version >/dev/null 2>&1; then
    # .config/nextest.toml: what needs the machine for itself runs alone; no retries.
    set -- --cargo-profile "$PROFILE" --locked --no-fail-fast --test-threads "$threads"
    # One selection for both, or cargo would build the dependencies twice with different features.
    if [ -n "${PACKAGE:-}" ]; then set -- "$@" -E "package($PACKAGE)"; fi
    # shellcheck disable=SC2086 # words
    logged cargo nextest run --workspace "$@" ${TEST_ARGS:-} || result=$?
    totals=$(sed 's/\x1b\[[0-9;]*m//g' "$LOG" | grep -E '^ +Summary ' | tail -n 1 | sed 's/^ *//') || totals=""
    [ -n "$totals" ] || totals="the runner gave no totals: see above"
else
    [ -z "${NEXTEST_PROFILE:-}" ] || die "cargo-nextest is needed: cargo install cargo-nextest --locked"
    say "cargo-nextest is not installed: using cargo test"
    set -- --profile "$PROFILE" --locked --no-fail-fast --all-targets
    if [ -z "${PACKAGE:-}" ]; then
        # shellcheck disable=SC2086
        logged cargo test --workspace --exclude cygnet-cluster-tests "$@" ${TEST_ARGS:-} || result=$?
    fi
    # Those that measure times wait until they are alone (cluster-tests/src/enter.rs).
    # shellcheck disable=SC2086
    logged cargo test -p "${PACKAGE:-cygnet-cluster-tests}" "$@" ${TEST_ARGS:-} -- --test-threads="$threads" || result=$?
    totals=$(sum_results "$LOG")
fi

say "$totals" >"$TOTALS"
if [ -s "$CYGNET_FIGURES" ]; then
    say ""
    say "Figures ($CYGNET_FIGURES):"
    cat "$CYGNET_FIGURES"
fi
say ""
say "Totals: $totals"
exit "$result"

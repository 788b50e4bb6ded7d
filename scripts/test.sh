#!/bin/sh
# Runs tests, and prints their totals. Exits with the runner's status.
#
#   scripts/test.sh          all tests
#   scripts/test.sh first    those of `make test`, as .config/first-tests.txt selects them
#   scripts/test.sh rest     all others: `make test-lab`
#
#   PROFILE=dev      cargo profile (dev or release)
#   TEST_ARGS=...    handed to the runner, for instance a name
#   TARGETS=...      these test programs only, in cargo's words ("--test lab": the scenarios)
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
part=${1:-all}
SELECTION=.config/first-tests.txt
LOG=$TARGET/test-$part.log
TOTALS=$TARGET/test-$part.totals
# The scenarios write what they measured here; shown at the end, since a runner hides the output of what passes.
CYGNET_FIGURES=$TARGET/figures.txt
export CYGNET_FIGURES
mkdir -p "$TARGET"
: >"$LOG"
rm -f "$TOTALS" "$CYGNET_FIGURES"

# The same random cases each time, so that a failure comes from a change and not from luck. Repeated runs look for new cases.
if [ -z "${CYGNET_RUNS:-}" ]; then
    PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} CYGNET_SEED=${CYGNET_SEED:-1}
    export PROPTEST_RNG_SEED CYGNET_SEED
fi

# Always the whole workspace: with fewer packages the dependencies have other features, and are compiled again.
cargo_test() { cargo test --workspace --profile "$PROFILE" --locked "$@"; }

# The scenarios start the real program, and cargo builds that for the test programs called `suite`.
# shellcheck disable=SC2086 # words
cargo_test --no-run ${TARGETS:+$TARGETS --test suite}
CYGNET_BIN=${CYGNET_BIN:-$TARGET/$folder/cygnet}
export CYGNET_BIN

# The names of the tests that `make test` leaves out. A line of the selection that matches no test is an error.
other_tests() {
    cargo_test --quiet --test lab -- --list >"$LOG.lab"
    cargo_test --quiet -- --list >"$LOG.all"
    awk '
        FNR == 1 { file++ }
        file == 1 { if (/^[-+] /) { sign[$2] = $1; unused[$2] }; next }
        !sub(/: test$/, "") { next }
        file == 2 { lab[$0]; next }
        {
            first = !($0 in lab)
            for (start in sign) if (index($0, start) == 1) { first = sign[start] == "+"; delete unused[start] }
            if (!first) print
        }
        END { for (start in unused) { print ARGV[1] ": no test begins with " start >"/dev/stderr"; status = 1 }; exit status }
    ' "$SELECTION" "$LOG.lab" "$LOG.all"
}

# Both parts derive from one list, so each test is in exactly one of them.
case $part in
    all) filter="" expression="all()" ;;
    first | rest)
        others=$(other_tests)
        # For cargo test, and for nextest, which ignores --skip after --exact.
        filter="--exact $others" expression="test(/^($(say "$others" | paste -s -d '|'))\$/)"
        if [ "$part" = first ]; then
            filter="--exact $(say "$others" | sed 's/^/--skip /')" expression="not $expression"
        fi
        ;;
    *) die "unknown part '$part': see the head of this script" ;;
esac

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
# The second part has hardly any unit tests, and nextest knows which scenarios are heavy.
if [ "$part" = rest ] && cargo nextest --version >/dev/null 2>&1; then threads=$(($(nproc) * 3)); fi
if [ -n "${CYGNET_RUNS:-}" ]; then threads=1; fi

result=0
# shellcheck disable=SC2086 # words
if cargo nextest --version >/dev/null 2>&1; then
    # .config/nextest.toml: what needs the machine for itself runs alone; no retries.
    logged cargo nextest run --workspace --cargo-profile "$PROFILE" --locked --no-fail-fast --test-threads "$threads" \
        ${TARGETS:-} ${TEST_ARGS:-} -E "$expression" || result=$?
    totals=$(sed 's/\x1b\[[0-9;]*m//g' "$LOG" | grep -E '^ +Summary ' | tail -n 1 | sed 's/^ *//') || totals=""
    [ -n "$totals" ] || totals="the runner gave no totals: see above"
else
    # Scenarios that measure times wait until they are alone (cluster-tests/src/enter.rs).
    logged cargo_test --no-fail-fast ${TARGETS:-} ${TEST_ARGS:-} -- --test-threads="$threads" $filter || result=$?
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

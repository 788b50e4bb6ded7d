#!/bin/sh
# Runs tests, and prints their totals. Exits with the runner's status.
#
#   scripts/test/run.sh          all tests
#   scripts/test/run.sh TIER     those of a tier of .config/tiers.txt: quick, lab or full
#   scripts/test/run.sh TIER --names      only builds them, and prints their names
#   scripts/test/run.sh TIER --programs   only builds them, and prints cargo's JSON messages
#
#   PROFILE=dev      cargo profile (dev or release)
#   TEST_ARGS=...    handed to the runner, for instance a name
#   TARGETS=...      these test programs only, in cargo's words ("--test lab": the scenarios)
#   CYGNET_RUNS=N    how often the scenarios repeat what they measure
#   CYGNET_SEEDS=N   how many runs the simulator makes
#   PROPTEST_RNG_SEED=N, CYGNET_SEED=N   other random cases
#   CYGNET_TIMES=FILE   records the time and CPU of each crate and, with nextest, of each test (scripts/test/timed.sh)
#
# The dev profile is the default, because it checks overflows and debug assertions.
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"

profile
tier=${1:-all}
TIERS=.config/tiers.txt
LOG=$TARGET/test-$tier.log
TOTALS=$TARGET/test-$tier.totals
# The scenarios write what they measured here; shown at the end, since a runner hides the output of what passes.
CYGNET_FIGURES=$TARGET/figures.txt
# Failed and flaky scenarios leave their logs here.
CYGNET_RUN_FOLDER=$TARGET/test-runs/$(date +%Y%m%d-%H%M%S)-$tier
export CYGNET_FIGURES CYGNET_RUN_FOLDER
mkdir -p "$TARGET"
if [ $# -le 1 ]; then
    : >"$LOG"
    rm -f "$TOTALS" "$CYGNET_FIGURES"
fi

# The same random cases each time, so that a failure comes from a change and not from luck. Repeated runs look for new cases.
if [ -z "${CYGNET_RUNS:-}" ]; then
    PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} CYGNET_SEED=${CYGNET_SEED:-1}
    export PROPTEST_RNG_SEED CYGNET_SEED
fi

if [ -n "${CYGNET_TIMES:-}" ]; then
    CYGNET_TIMES=$(realpath "$CYGNET_TIMES")
    host=$(rustc --print host-tuple | tr 'a-z-' 'A-Z_')
    export RUSTC_WRAPPER="$ROOT/scripts/test/timed.sh" "CARGO_TARGET_${host}_RUNNER=$ROOT/scripts/test/timed.sh"
fi

# With fewer packages the dependencies would have other features, and be compiled again. These two add none.
packages=--workspace
if [ "$tier" = quick ]; then packages="$packages --exclude cygnet-campaigns"; fi
if [ "$tier" != full ]; then packages="$packages --exclude cygnet-bench"; fi
# shellcheck disable=SC2086 # words
cargo_test() { cargo test $packages --profile "$PROFILE" --locked "$@"; }

# The scenarios start the real program, and cargo builds that for the test programs called `suite`.
# shellcheck disable=SC2086 # words
cargo_test --no-run ${TARGETS:+$TARGETS --test suite}
CYGNET_BIN=$(realpath "${CYGNET_BIN:-$TARGET/$folder/cygnet}")
export CYGNET_BIN

# Prints the tier and the name of each test. A line of the tiers that matches no test is an error, unless its
# test may be in a package that this tier does not build.
list_tests() {
    cargo_test --quiet --test lab -- --list >"$LOG.full"
    if [ "$tier" != quick ]; then cargo_test --quiet --test campaigns -- --list >>"$LOG.full"; fi
    if [ "$tier" = full ]; then cargo_test --quiet --bin cygnet-bench -- --list >>"$LOG.full"; fi
    cargo test --workspace --exclude cygnet-bench --exclude cygnet-campaigns --profile "$PROFILE" --locked --quiet \
        -- --list >"$LOG.quick"
    cargo_test --quiet -- --list >"$LOG.all"
    awk -v tier="$tier" '
        FNR == 1 { file++ }
        file == 1 {
            if (/^(quick|lab|full) /) {
                tiers[$2] = $1
                if (tier != "quick" || $1 == "quick") unused[$2]
            } else if (/^[^#]/) unused[$0]
            next
        }
        !sub(/: test$/, "") { next }
        file == 2 { full[$0]; next }
        file == 3 { quick[$0]; next }
        {
            best = ""
            for (start in tiers) if (index($0, start) == 1 && length(start) > length(best)) best = start
            delete unused[best]
            print (best != "" ? tiers[best] : ($0 in full) ? "full" : ($0 in quick) ? "quick" : "lab"), $0
        }
        END { for (start in unused) { print ARGV[1] ": no test begins with " start >"/dev/stderr"; status = 1 }; exit status }
    ' "$TIERS" "$LOG.full" "$LOG.quick" "$LOG.all"
}

case ${2:-} in
    "") ;;
    --names)
        tests=$(list_tests)
        say "$tests" | sed -n "s/^$tier //p"
        exit
        ;;
    --programs)
        cargo_test --quiet --no-run --message-format json
        exit
        ;;
    *) die "unknown option '$2': see the head of this script" ;;
esac

any_of() { say "test(/^($(say "$1" | paste -s -d '|'))\$/)"; }

# `filter` is for cargo test, and `expression` for nextest, which ignores --skip after --exact.
case $tier in
    all) filter="" expression="all()" ;;
    quick)
        # Its own names would not fit into one argument.
        tests=$(list_tests)
        others=$(say "$tests" | awk '$1 != "quick" { print $2 }')
        filter="--exact $(say "$others" | sed 's/^/--skip /')" expression="not $(any_of "$others")"
        ;;
    lab | full)
        tests=$(list_tests)
        names=$(say "$tests" | sed -n "s/^$tier //p")
        filter="--exact $names" expression=$(any_of "$names")
        ;;
    *) die "unknown tier '$tier': see the head of this script" ;;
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
# The other tiers have hardly any unit tests, and nextest knows which scenarios are heavy.
if [ "$tier" != quick ] && [ "$tier" != all ] && cargo nextest --version >/dev/null 2>&1; then threads=$(($(nproc) * 3)); fi
if [ -n "${CYGNET_RUNS:-}" ]; then threads=1; fi

result=0
# shellcheck disable=SC2086 # words
if cargo nextest --version >/dev/null 2>&1; then
    # .config/nextest.toml: what needs the machine for itself runs alone.
    logged cargo nextest run $packages --cargo-profile "$PROFILE" --locked --no-fail-fast --test-threads "$threads" \
        -E "$expression" ${TARGETS:-} ${TEST_ARGS:-} || result=$?
    totals=$(sed 's/\x1b\[[0-9;]*m//g' "$LOG" | grep -E '^ +Summary ' | tail -n 1 | sed 's/^ *//') || totals=""
    [ -n "$totals" ] || totals="the runner gave no totals: see above"
else
    # Scenarios that measure times wait until they are alone (cluster-tests/src/enter.rs).
    logged cargo_test --no-fail-fast ${TARGETS:-} ${TEST_ARGS:-} -- --test-threads="$threads" $filter || result=$?
    totals=$(sum_results "$LOG")
fi

flaky=$(cat "$CYGNET_RUN_FOLDER"/*/flaky 2>/dev/null || true)
{
    say "$totals; $(say "$flaky" | grep -c . || true) flaky"
    say "$flaky" | sed -n 's/^./FLAKY &/p'
} >"$TOTALS"
if [ -s "$CYGNET_FIGURES" ]; then
    say ""
    say "Figures ($CYGNET_FIGURES):"
    cat "$CYGNET_FIGURES"
fi
say ""
say "Totals: $(cat "$TOTALS")"
exit "$result"

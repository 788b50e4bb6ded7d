#!/bin/sh
# Keeps node/busy.ld true: takes out the lines that name no code of this program any more, and adds the functions that a pair of it is seen to
# run for a minute and that no line names. Needs root and perf; to be followed by a new build.
set -eu
. "$(dirname -- "$0")/common.sh"
cd "$ROOT"

SECONDS_SEEN=60
SAMPLES_A_SECOND=20000 # what runs for 50 us in a minute is seen about once
have perf || die "perf is not installed (Debian: apt install linux-perf)"
CYGNET_BIN=${CYGNET_BIN:-$TARGET/release/cygnet}
export CYGNET_BIN
lab=$TARGET/release/cygnet-lab
work=$(mktemp -d)
trap '"$lab" down >/dev/null 2>&1 || true; rm -rf "$work"' EXIT

"$lab" up >/dev/null
perf record -q -o "$work/seen" -e cpu-clock:u -F "$SAMPLES_A_SECOND" -a sleep "$SECONDS_SEEN" &
seen=$!
while kill -0 "$seen" 2>/dev/null; do
    "$lab" shell client curl -s -o /dev/null http://192.0.2.100/ || true
    sleep 0.1
done
wait "$seen"
perf script -i "$work/seen" --no-demangle -F ip,sym,dso 2>/dev/null |
    awk -v "dso=($CYGNET_BIN)" '$NF == dso { print $(NF - 1) }' | sort -u >"$work/run"
[ -s "$work/run" ] || die "perf has seen no code of $CYGNET_BIN"
nm --defined-only "$CYGNET_BIN" | awk '$2 ~ /[tTwW]/ { print $3 }' >"$work/all"

# A line is the name up to its hash, which changes with every build; what a linker script cannot say is a question mark.
awk '
    function line_for(name) {
        sub(/\.llvm\.[0-9]+$/, "", name); sub(/17h[0-9a-f]+E$/, "", name)
        gsub(/[^A-Za-z0-9_.]/, "?", name); gsub(/Cs[0-9A-Za-z]+_/, "Cs*_", name)
        return substr(name, 1, 110) "*"
    }
    # An older line may be the beginning of several names.
    function is_named(name,   line, end) {
        line = line_for(name)
        for (end = length(line) - 1; end > 0; end--) if ((substr(line, 1, end) "*") in old) { used[substr(line, 1, end) "*"] = 1; return 1 }
        return 0
    }
    FILENAME == ARGV[1] { if (match($0, /\*\(\.text\..*\)$/)) old[substr($0, RSTART + 8, RLENGTH - 9)] = 1; next }
    FILENAME == ARGV[2] { if (!is_named($0)) new[line_for($0)] = 1; next }
    { is_named($0) }
    END { for (l in used) print l; for (l in new) print l }
' node/busy.ld "$work/run" "$work/all" | LC_ALL=C sort -u >"$work/lines"

{
    sed '/\*(\.text\./,$d' node/busy.ld
    sed 's/.*/    *(.text.&)/' "$work/lines"
    sed -n '/^  }$/,$p' node/busy.ld
} >"$work/new"
diff node/busy.ld "$work/new" | grep -c '^[<>]' | sed 's/$/ lines changed/' || true
cat "$work/new" >node/busy.ld

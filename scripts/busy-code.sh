#!/bin/sh
# Writes the lines of node/busy.ld anew: the functions that a pair runs at rest, then those for plain clients, for TLS,
# and for `status` and metrics. Needs valgrind; to be followed by a new build.
set -eu
. "$(dirname -- "$0")/common.sh"
cd "$ROOT"

SECONDS_SEEN=35 # longer than the slowest timer of a node at rest
have valgrind || die "valgrind is not installed (Debian: apt install valgrind)"
lab=$TARGET/release/cygnet-lab
work=$(mktemp -d)
# A node starts its guard as /proc/self/exe, which would be valgrind. A copy of the program gets its own path there, of the same length.
program=$(mktemp /tmp/cygnetXXX)
trap '"$lab" down >/dev/null 2>&1 || true; rm -rf "$work" "$program"' EXIT
objcopy --strip-debug "${CYGNET_BIN:-$TARGET/release/cygnet}" "$work/plain"
LC_ALL=C sed "s|/proc/self/exe|$program|g" "$work/plain" >"$program"
cat >"$work/cygnet" <<EOF
#!/bin/sh
[ "\$1" = run ] || exec $program "\$@"
echo \$\$ >>$work/nodes
exec valgrind -q --tool=callgrind --demangle=no --compress-strings=no --vgdb-prefix=$work/vgdb --callgrind-out-file=$work/seen.%p \\
    $program "\$@"
EOF
chmod +x "$program" "$work/cygnet"
export CYGNET_BIN="$work/cygnet"

callgrind() {
    for node in $(xargs <"$work/nodes"); do
        "$lab" shell lb1 timeout 30 vgdb --vgdb-prefix="$work/vgdb" --max-invoke-ms=0 --pid="$node" "$1" >/dev/null 2>&1 ||
            die "valgrind does not answer"
    done
}

"$lab" up >/dev/null
sleep 8 # the last step of a start comes after five
callgrind zero
sleep "$SECONDS_SEEN"
callgrind dump
for scheme in http https; do
    # It fails, for the lab's servers speak no HTTP.
    "$lab" shell client curl -s --parallel --parallel-immediate --insecure --http0.9 --max-time 3 "$scheme://192.0.2.100/[1-100]" \
        >/dev/null 2>&1 || true
    sleep 2
    callgrind dump
done
"$lab" shell lb1 sh -c "cygnet status; curl -s --unix-socket \"\$CYGNET_API\" http://node/metrics" >/dev/null
callgrind dump
for part in 1 2 3 4; do sed -n "s/^fn=\([^']*\).*/$part \1/p" "$work"/seen.*.$part; done >"$work/run"
grep -q '^2 _R.*cygnet_traffic' "$work/run" || die "no v0 names were seen: RUSTFLAGS replaces the flag in .cargo/config.toml"
nm --defined-only "$program" | awk '$2 ~ /[tTwW]/ { print $1, $3 }' >"$work/all"

# Each function as a pattern, with the part in which it first ran, or 0. Hashes of crates, and references that depend on their lengths,
# differ between builds. Functions with the same code share one address, and the section may have the name of any of them.
awk '
    FNR == 1 { file++ }
    file == 1 { if (!($2 in run)) run[$2] = $1; next }
    file == 2 { if ($2 in run) part[$1] = run[$2]; next }
    {
        name = $2
        sub(/\..*/, "", name); gsub(/Cs[0-9A-Za-z]+_/, "C*", name); gsub(/B[0-9A-Za-z][0-9A-Za-z]?_/, "B*", name)
        print name, part[$1] + 0
    }
' "$work/run" "$work/all" "$work/all" | LC_ALL=C sort -u >"$work/names"

# A line is cut where that takes in no function that did not run: some names have thousands of letters.
awk -v SHORTEST=80 -v LONGEST=400 '
    function common(a, b,   n) { while (n < LONGEST && substr(a, n + 1, 1) == substr(b, n + 1, 1)) n++; return n }
    function max(a, b) { return a > b ? a : b }
    { name[NR] = $1; part[NR] = $2 }
    END {
        for (i = 1; i <= NR; i++) if (part[i]) {
            for (before = i; part[before] == part[i]; before--);
            for (after = i; part[after] == part[i]; after++);
            line = substr(name[i], 1, max(SHORTEST, 1 + max(common(name[i], name[before]), common(name[i], name[after]))))
            sub(/\*$/, "", line)
            print part[i], line "*"
        }
    }
' "$work/names" | LC_ALL=C sort -u >"$work/lines"
[ -s "$work/lines" ] || die "no function was seen"

{
    sed '/^    \*(/,$d' node/busy.ld
    sed 's/^. \(.*\)/    *(.text*.\1)/' "$work/lines"
    sed -n '/^  }$/,$p' node/busy.ld
} >"$work/new"
cat "$work/new" >node/busy.ld
say "node/busy.ld has $(wc -l <"$work/lines") lines"

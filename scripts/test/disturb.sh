#!/bin/sh
# Runs a command as on a bad machine, to show that its tests do not depend on speed. Exits with the command's status.
#
#   scripts/test/disturb.sh busy COMMAND...     beside LOOPS=12 busy loops
#   scripts/test/disturb.sh pause COMMAND...    all its processes are frozen for 200 ms every 3 s (root, cgroup version 2)
set -eu
. "$(dirname -- "$0")/../common.sh"

[ $# -ge 2 ] || die "usage: disturb.sh busy|pause COMMAND..."
mode=$1
shift
loops="" group=""

finish() {
    for loop in $loops; do kill "$loop"; done
    wait
    if [ -n "$group" ]; then
        echo 0 >"$group/cgroup.freeze"
        rmdir "$group" || warn "processes of the command are left in $group"
    fi
}
trap finish EXIT
trap 'exit 130' INT TERM HUP

case $mode in
    busy)
        for _ in $(seq "${LOOPS:-12}"); do
            while :; do :; done &
            loops="$loops $!"
        done
        "$@"
        ;;
    pause)
        # Not by signals: SIGCONT would also wake the nodes that a scenario has stopped.
        hierarchy=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET) || die "cgroup2 is not mounted"
        group=$(mktemp -d "$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/cygnet-pause.XXXXXX")
        while sleep 3; do
            echo 1 >"$group/cgroup.freeze"
            sleep 0.2
            echo 0 >"$group/cgroup.freeze"
        done &
        loops=$!
        sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$group" "$@"
        ;;
    *) die "unknown mode '$mode': see the head of this script" ;;
esac

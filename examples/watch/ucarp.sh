#!/bin/sh
# Runs ucarp, and demotes it while this node should not hold the address.
#
#   ucarp.sh VIP_NAME UCARP_OPTION...
#
# Leave --preempt and --daemonize out: the first would take the address back after each demotion.
set -eu
vip=$1
shift

ucarp "$@" &
ucarp=$!
trap 'kill "$ucarp"; wait "$ucarp"; exit' INT TERM

failures=0
while sleep 1 && kill -0 "$ucarp" 2>/dev/null; do
    if timeout 2 cygnet vip check "$vip" >/dev/null; then
        failures=0
    else
        failures=$((failures + 1))
    fi
    # One failure may be an upgrade of Cygnet.
    if [ "$failures" -ge 2 ]; then
        kill -USR2 "$ucarp"
    fi
done
wait "$ucarp"

#!/bin/sh
# Runs ucarp, and demotes it while another node should hold the address, or Cygnet does not run.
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
    if timeout 5 cygnet vip check --unless-last "$vip" >/dev/null; then
        failures=0
    else
        failures=$((failures + 1))
    fi
    # One failure may be an upgrade of Cygnet.
    if [ "$failures" -ge 2 ]; then
        kill -USR2 "$ucarp"
        # ucarp pauses for 3 s to let the other node take over, and a further signal would end that pause.
        sleep 3
    fi
done
wait "$ucarp"

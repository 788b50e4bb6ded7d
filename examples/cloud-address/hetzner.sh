#!/bin/sh
# Assigns a floating IP of Hetzner Cloud to this node, or prints the node that has it. README.md has the settings.
set -eu

fail() { echo "$*" >&2; exit 1; }

[ $# = 2 ] || fail "usage: $0 assign|find SETTINGS"
# Editors may add a byte order mark and carriage returns.
settings=$(LC_ALL=C sed '1s/^\xef\xbb\xbf//; s/\r$//' "$2")
eval "$settings"
: "${ENDPOINT:?}" "${TOKEN:?}" "${FLOATING_IP:?}" "${SERVERS:?}"
export HCLOUD_ENDPOINT="$ENDPOINT" HCLOUD_TOKEN="$TOKEN"
# The service cannot read a home directory.
export HCLOUD_CONFIG=/nonexistent/cli.toml

own=
for entry in $SERVERS; do
    [ "${entry%=*}" != "$CYGNET_EVENT_NODE" ] || own=${entry#*=}
done
[ -n "$own" ] || fail "SERVERS in $2 lacks $CYGNET_EVENT_NODE"

assigned_server() {
    hcloud floating-ip describe "$FLOATING_IP" -o 'format={{if .Server}}{{.Server.ID}}{{end}}'
}

find_node() {
    server=$(assigned_server)
    for entry in $SERVERS; do
        [ "${entry#*=}" != "$server" ] || { echo "${entry%=*}"; return; }
    done
    echo none
}

# hcloud waits for the end of each action.
assign() {
    output=$(hcloud floating-ip assign "$FLOATING_IP" "$own" 2>&1) && return
    case $output in
        *floating_ip_assigned*) server=$(assigned_server) ;;
        *) fail "$output" ;;
    esac
    if [ "$server" != "$own" ]; then
        hcloud floating-ip unassign "$FLOATING_IP"
        hcloud floating-ip assign "$FLOATING_IP" "$own"
    fi
}

case $1 in
    assign) assign ;;
    find) find_node ;;
    *) fail "usage: $0 assign|find SETTINGS" ;;
esac

#!/bin/sh
# Runs a command line on a node of the lab, with the node's own copy of the files of ufw and firewalld, and its own D-Bus.
#
#   on-node.sh NODE LINE
set -eu
node=$1
root=/run/lab/root-$node

if [ "${3:-}" != inside ]; then
    exec nsenter --net="/run/netns/$node" -- unshare --mount -- sh "$0" "$node" "$2" inside
fi

if [ ! -d "$root" ]; then
    mkdir -p "$root/log"
    cp -r /etc/ufw /etc/firewalld "$root"
    cat >"$root/bus.conf" <<END
<busconfig>
  <listen>unix:path=$root/bus</listen>
  <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>
END
fi
mount --bind "$root/ufw" /etc/ufw
mount --bind "$root/firewalld" /etc/firewalld
mount --bind "$root/log" /var/log
cd "$root"
DBUS_SYSTEM_BUS_ADDRESS=unix:path=$root/bus exec sh -ec "$2"

#!/bin/sh
# Assigns the floating IP to the server that has taken it over. The servers must have the same names as the nodes.
set -eu

HCLOUD_TOKEN=$(cat /etc/cygnet/hcloud.token)
export HCLOUD_TOKEN
exec hcloud floating-ip assign www "$CYGNET_EVENT_NODE"

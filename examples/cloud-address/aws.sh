#!/bin/sh
# Assigns the virtual address to the network interface of the node that has taken it over.
set -eu

case "$CYGNET_EVENT_NODE" in
    lb1) interface=eni-0123456789abcdef1 ;;
    lb2) interface=eni-0123456789abcdef2 ;;
    *) echo "no interface is known of $CYGNET_EVENT_NODE" >&2; exit 1 ;;
esac

# Unquoted, so that each address is a separate argument.
# shellcheck disable=SC2086
exec aws ec2 assign-private-ip-addresses --allow-reassignment \
    --network-interface-id "$interface" --private-ip-addresses $CYGNET_EVENT_ADDRESSES

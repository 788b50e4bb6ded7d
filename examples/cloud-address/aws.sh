#!/bin/sh
# Assigns secondary private IPv4 addresses of EC2 to this node, or prints the node that has them. README.md has the settings.
set -eu

fail() { echo "$*" >&2; exit 1; }

[ $# = 2 ] || fail "usage: $0 assign|find SETTINGS"
# Editors may add a byte order mark and carriage returns.
settings=$(LC_ALL=C sed '1s/^\xef\xbb\xbf//; s/\r$//' "$2")
eval "$settings"
: "${ENDPOINT:?}" "${REGION:?}" "${ACCESS_KEY_ID:?}" "${SECRET_ACCESS_KEY:?}" "${INTERFACES:?}"
: "${CYGNET_EVENT_ADDRESSES:?the hook needs a virtual address in its key about}"
export AWS_ACCESS_KEY_ID="$ACCESS_KEY_ID" AWS_SECRET_ACCESS_KEY="$SECRET_ACCESS_KEY"
export AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null

own=
for entry in $INTERFACES; do
    [ "${entry%=*}" != "$CYGNET_EVENT_NODE" ] || own=${entry#*=}
done
[ -n "$own" ] || fail "INTERFACES in $2 lacks $CYGNET_EVENT_NODE"

ec2() {
    aws --endpoint-url "$ENDPOINT" --region "$REGION" --output text ec2 "$@"
}

# Only an interface with all addresses counts. Another VPC may use the same addresses, so there can be several.
find_node() {
    condition=NetworkInterfaceId
    for address in $CYGNET_EVENT_ADDRESSES; do
        condition="$condition && contains(PrivateIpAddresses[].PrivateIpAddress, '$address')"
    done
    found=$(ec2 describe-network-interfaces --filters "Name=addresses.private-ip-address,Values=$address" \
        --query "NetworkInterfaces[?$condition].NetworkInterfaceId")
    for interface in $found; do
        for entry in $INTERFACES; do
            [ "${entry#*=}" != "$interface" ] || { echo "${entry%=*}"; return; }
        done
    done
    echo none
}

assign() {
    # Unquoted, so that each address is a separate argument.
    # shellcheck disable=SC2086
    ec2 assign-private-ip-addresses --allow-reassignment --network-interface-id "$own" \
        --private-ip-addresses $CYGNET_EVENT_ADDRESSES
    # The assignment is asynchronous. The hook's timeout ends this wait.
    until [ "$(find_node)" = "$CYGNET_EVENT_NODE" ]; do
        sleep 1
    done
}

case $1 in
    assign) assign ;;
    find) find_node ;;
    *) fail "usage: $0 assign|find SETTINGS" ;;
esac

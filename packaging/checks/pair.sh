#!/bin/sh
# pair.sh PROGRAM: two nodes of this program form a cluster and serve an address, which moves when its holder is killed.
# Nothing of a package is needed. Everything runs in namespaces that end with the script.
set -eu
if [ $$ -ne 1 ]; then exec unshare --map-root-user --mount --net --pid --fork --kill-child --mount-proc "$0" "$@"; fi
cygnet=$1

eventually() {
    deadline=$(($(date +%s) + 120))
    until "$@" >/run/last.log 2>&1; do
        if [ "$(date +%s)" -ge "$deadline" ]; then
            tail -n 20 /run/*.log >&2
            echo "timed out: $*" >&2
            exit 1
        fi
        sleep 0.3
    done
}
holds() { ip -n "$1" address show dev eth0 | grep ' 192.0.2.100/'; }
is_served() { curl --silent --show-error --fail --max-time 5 http://192.0.2.100/; }
start() { ip netns exec "$1" "$cygnet" run --config "/run/$1.toml" >"/run/$1.log" 2>&1 & }

mount -t tmpfs tmpfs /run
ip link add br0 up type bridge
ip address add 192.0.2.254/24 dev br0
for number in 1 2; do
    node=lb$number
    ip netns add $node
    ip link add $node up master br0 type veth peer name eth0 netns $node
    ip -n $node link set lo up
    ip -n $node link set eth0 up
    ip -n $node address add 192.0.2.$number/24 dev eth0
    cat >/run/$node.toml <<FILE
name = "$node"
interface = "eth0"
priority = $((200 - 50 * number))
state_dir = "/run/$node"
api = "/run/$node.sock"
[cluster]
name = "check"
address = "192.0.2.$number:7300"
FILE
done
sed 's/{{.*}}/80/' "$(dirname -- "$0")/cluster.toml.j2" >/run/cluster.toml

token=$(ip netns exec lb1 "$cygnet" cluster init --config /run/lb1.toml | sed -n 's/.*--token //p')
start lb1
first=$!
eventually ip netns exec lb2 "$cygnet" cluster join 192.0.2.1:7300 --token "$token" --config /run/lb2.toml
start lb2
eventually "$cygnet" --api /run/lb1.sock config apply /run/cluster.toml --yes --wait
eventually "$cygnet" --api /run/lb2.sock status --check
eventually holds lb1
eventually is_served
kill -KILL "$first"
eventually holds lb2
eventually is_served

#!/bin/sh
# The Ansible role makes a pair of a fresh Debian 12 with OpenSSL and a fresh Debian 13 with AWS-LC, over SSH; a second run changes
# nothing. Then it upgrades, reconfigures and replaces nodes. Root.
#   CYGNET_BIN, CYGNET_FAST_BIN: ready programs with OpenSSL and with AWS-LC
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
. "$ROOT/packaging/checks/machines.sh"
cd "$ROOT"

OUT=$TARGET/ansible-check
if [ "${1:-}" != isolated ]; then
    [ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, systemd-nspawn)"
    scripts/deps.sh ansible
    make_packages deb
    host_root bookworm
    host_root trixie
    isolated packaging/checks/ansible-check.sh isolated
    say "ansible-check: passed"
    exit
fi

start_host() {
    boot "$1" "$2-host" "$3"
    install -D -m 0600 /run/key.pub "/run/machines/$1/root/root/.ssh/authorized_keys"
    on "$1" systemctl start ssh.service
}

# play [OPTION...]: runs the playbook, and leaves its output in $OUT/play.log.
play() {
    LC_ALL=C.UTF-8 ANSIBLE_HOME=/run/ansible ANSIBLE_PIPELINING=1 \
        ansible-playbook --inventory /run/inventory.yml packaging/ansible/pair.yml "$@" >"$OUT/play.log" 2>&1
}
fail() {
    tail -n 40 "$OUT/play.log" >&2
    die "$*"
}
succeeds() { play "$@" || fail "the playbook failed"; }
changes_nothing() {
    succeeds "$@"
    if grep -q 'changed=[1-9]' "$OUT/play.log"; then fail "the playbook changed something"; fi
}
is_refused() {
    reason=$1
    shift
    if play "$@" || ! grep -q "$reason" "$OUT/play.log"; then fail "the playbook did not fail with: $reason"; fi
}
is_served() { curl --silent --show-error --fail --max-time 5 "http://192.0.2.100:$1/"; }
is_pair() { on lb1 cygnet status --check | grep 'quorum=2/2'; }

ssh-keygen -q -t ed25519 -N '' -f /run/key
cat >/run/inventory.yml <<FILE
cygnet:
  hosts:
    lb1: {ansible_host: 192.0.2.1, cygnet_priority: 150, package: cygnet}
    lb2: {ansible_host: 192.0.2.2, package: cygnet-aws-lc}
  vars:
    ansible_user: root
    ansible_ssh_private_key_file: /run/key
    ansible_ssh_common_args: -F none -o UserKnownHostsFile=/run/known_hosts -o StrictHostKeyChecking=accept-new
    ansible_python_interpreter: /usr/bin/python3
    cygnet_interface: host0
    cygnet_address: "{{ ansible_host }}:7300"
    cygnet_package_file: "$OUT/{{ package }}_{{ version | default(1) }}_$(dpkg --print-architecture).deb"
    cygnet_cluster_template: $ROOT/packaging/checks/cluster.toml.j2
FILE
start_host lb1 bookworm 192.0.2.1
start_host lb2 trixie 192.0.2.2

say "== check mode leaves new hosts alone"
succeeds --check
on lb1 test ! -e /usr/bin/cygnet

say "== the first run makes a pair, and the second changes nothing"
succeeds
eventually is_pair
eventually is_served 80
changes_nothing

say "== a new version, the other library, another priority and another service, while the address stays"
set -- --extra-vars 'version=2 package=cygnet-aws-lc cygnet_priority=120 service_port=81'
succeeds "$@"
on lb1 dpkg --status cygnet-aws-lc | grep -qx 'Version: 2'
on lb1 cygnet vip | grep -q ' active .* 120 '
is_served 81 >/dev/null
changes_nothing "$@"

say "== a change that the node refuses fails again in the next run"
for _ in 1 2; do is_refused 'does not take over' "$@" --limit lb2 --extra-vars cygnet_node_name=lb3; done

say "== a host that has lost its state joins the cluster again, and does not create a second one"
on lb2 sh -c 'systemctl stop cygnet.service && rm -r /var/lib/cygnet'
is_refused quorum "$@" --limit lb2
on lb2 test ! -e /var/lib/cygnet/identity.json
on lb1 cygnet cluster recover --yes-cluster cygnet >/dev/null
on lb1 cygnet cluster remove lb2 --yes >/dev/null
succeeds "$@" --limit lb2
eventually is_pair

#!/bin/sh
# Checks vagrant/ without a virtual machine: the Vagrantfile by `vagrant validate`, and each machine's provisioning by running it in
# a fresh Debian 12 (debootstrap, an overlay and namespaces for each machine), which starts nothing but must leave
# the program, its unit and its configuration in their places. Root; downloads about 100 MB the first time.
#   CYGNET_BIN: a ready program
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
cd "$ROOT"
WORK=$TARGET/vagrant-check
PROGRAM=${CYGNET_BIN:-$TARGET/release/cygnet}

[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot)"
[ -x "$PROGRAM" ] || die "$PROGRAM is not there: make release first"
scripts/deps.sh vagrant
mkdir -p "$WORK"

say "== vagrant validate"
# Providers are plugins that this machine need not have: their blocks are checked where they are.
(cd vagrant && VAGRANT_CWD=$ROOT/vagrant VAGRANT_HOME=$WORK/home vagrant validate --ignore-provider)

debian_base bookworm

# What vagrant's rsync would bring: the files of the repository and the finished program.
SHARED=$WORK/cygnet
rm -rf "$SHARED"
mkdir -p "$SHARED/target/release"
for item in scripts packaging examples vagrant docs Cargo.toml; do cp -a "$item" "$SHARED/"; done
rm -rf "$SHARED/vagrant/.vagrant"
cp "$PROGRAM" "$SHARED/target/release/cygnet"

# provision NAME SCRIPT TEST: in an overlay of its own. TEST is a shell script, run after the provisioning.
provision() {
    say "== $1: provision/$2"
    in_debian "$BASE" "$WORK/$1" "$SHARED" "/cygnet/vagrant/provision/$2 $1 && $3"
}

# shellcheck disable=SC2016 # expanded in the chroot
BALANCER='cygnet --version
test "$(stat -c %G /etc/cygnet/node.toml)" = cygnet
cygnet config check /etc/cygnet/node.toml /etc/cygnet/cluster.toml
systemctl is-enabled cygnet.service
systemd-analyze verify --man=no cygnet.service
grep -qx "ExecStart=/usr/local/bin/cygnet run" /usr/lib/systemd/system/cygnet.service
test ! -e /usr/sbin/policy-rc.d'
SERVER='nginx -t -q
systemctl is-enabled nginx.service
grep -q "return 200" /etc/nginx/conf.d/cygnet-example.conf
test ! -e /usr/sbin/policy-rc.d'
CLIENT='curl --version | head -n 1'

provision lb1 balancer.sh "$BALANCER"
provision lb2 balancer.sh "$BALANCER"
provision s1 server.sh "$SERVER"
provision s2 server.sh "$SERVER"
provision client client.sh "$CLIENT"
say "vagrant-check: passed"

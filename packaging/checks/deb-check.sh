#!/bin/sh
# The packages of scripts/package/deb.sh in a fresh Debian 12 and 13: installed with their dependencies, upgraded and purged, and then under a
# real systemd (packaging/checks/guest/deb.sh). Root; downloads about 200 MB for each the first time.
#   SUITES="bookworm trixie"    CYGNET_BIN, CYGNET_FAST_BIN: ready programs with OpenSSL and with AWS-LC
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
. "$ROOT/packaging/checks/machines.sh"
cd "$ROOT"

# Not among the packages that are meant for installation.
OUT=$TARGET/deb-check
if [ "${1:-}" = isolated ]; then
    check_package deb "$2"
    exit
fi
[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot, systemd-nspawn)"
scripts/deps.sh debian
make_packages deb

for suite in ${SUITES:-bookworm trixie}; do
    debian_base "$suite"
    say "== $suite: installed, in pen's place, upgraded, purged"
    # shellcheck disable=SC2016 # expanded in the chroot
    in_debian "$BASE" "$OUT/root" "$OUT" '
        export DEBIAN_FRONTEND=noninteractive
        quietly() { "$@" >/tmp/log 2>&1 || { cat /tmp/log; exit 1; }; }
        quietly apt-get update
        quietly apt-get install -y pen
        quietly apt-get install -y /cygnet/cygnet_1_*.deb
        test "$(readlink -f /usr/bin/pen)" = /usr/bin/pen
        quietly apt-get install -y /cygnet/cygnet-pen_1_*.deb
        test "$(readlink -f /usr/bin/pen)" = /usr/bin/cygnet
        quietly cygnet config check /etc/cygnet/node.toml.example
        id cygnet >/dev/null
        zgrep -q /usr/share/doc/cygnet/docs/pair/maintenance.md /usr/share/man/man1/cygnet-drill.1.gz
        systemd-analyze verify --man=no cygnet.service
        echo mine >/etc/cygnet/node.toml
        install -d -o cygnet /var/lib/cygnet
        echo log >/var/lib/cygnet/raft.redb
        quietly apt-get install -y /cygnet/cygnet_2_*.deb /cygnet/cygnet-pen_2_*.deb
        quietly apt-get purge -y cygnet cygnet-pen
        test ! -e /usr/bin/cygnet
        test "$(cat /etc/cygnet/node.toml)" = mine
        test "$(cat /var/lib/cygnet/raft.redb)" = log
        quietly apt-get install -y /cygnet/cygnet-aws-lc_1_*.deb
        quietly cygnet config check /etc/cygnet/node.toml.example'
    host_root "$suite"
    say "== $suite: under systemd"
    isolated packaging/checks/deb-check.sh isolated "$suite"
done
say "deb-check: passed"

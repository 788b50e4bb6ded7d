#!/bin/sh
# The packages of scripts/deb.sh in a fresh Debian 12: installed beside Debian's pen and in its place, upgraded, removed; and under a real
# systemd: the units start, a package of the next version takes over from the program that runs, needrestart does not
# undo that, a killed node comes back, a stopped one leaves nothing. Root; downloads about 100 MB the first time.
set -eu
. "$(dirname -- "$0")/common.sh"
. "$(dirname -- "$0")/debian.sh"
cd "$ROOT"

# Not among the packages that somebody may install.
OUT=$TARGET/deb-check
BASE=$TARGET/debian
export OUT
MACHINE=$OUT/machine
[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot, systemd-nspawn)"
scripts/deps.sh debian
rm -f "$OUT"/*.deb
VERSION=1 scripts/deb.sh
VERSION=2 scripts/deb.sh
debian_base "$BASE"

say "== installed, in pen's place, upgraded, removed"
# shellcheck disable=SC2016 # expanded in the chroot
in_debian "$BASE" "$OUT/root" "$OUT" '
    export DEBIAN_FRONTEND=noninteractive
    quietly() { "$@" >/tmp/log 2>&1 || { cat /tmp/log; exit 1; }; }
    quietly apt-get update
    quietly apt-get install -y pen
    cp /cygnet/*.deb /tmp
    quietly apt-get install -y /tmp/cygnet_1_*.deb
    test "$(readlink -f /usr/bin/pen)" = /usr/bin/pen
    quietly apt-get install -y /tmp/cygnet-pen_1_*.deb
    test "$(readlink -f /usr/bin/pen)" = /usr/bin/cygnet
    id cygnet
    test -x /etc/needrestart/restart.d/cygnet.service
    test -f /etc/logrotate.d/cygnet
    grep -q "^net.ipv4.tcp_tw_reuse = 1" /usr/lib/sysctl.d/50-cygnet.conf
    zgrep -q /usr/share/doc/cygnet/docs/drills.md /usr/share/man/man1/cygnet-drill.1.gz
    systemd-analyze verify --man=no cygnet.service
    echo mine >/etc/cygnet/node.toml
    install -d -o cygnet /var/lib/cygnet
    echo log >/var/lib/cygnet/raft.redb
    quietly apt-get install -y /tmp/cygnet_2_*.deb /tmp/cygnet-pen_2_*.deb
    quietly apt-get purge -y cygnet cygnet-pen
    test ! -e /usr/bin/cygnet
    test "$(cat /etc/cygnet/node.toml)" = mine
    test "$(cat /var/lib/cygnet/raft.redb)" = log'

say "== under systemd"
rm -rf "$MACHINE"
cp -a "$BASE" "$MACHINE"
cp "$OUT"/*.deb packaging/deb/check.sh "$MACHINE/root/"
# machine ARGS: with its own network, or with the host's, which apt needs.
machine() { systemd-nspawn --quiet --directory="$MACHINE" --register=no --keep-unit "$@" </dev/null; }
apt-config dump Acquire | grep -i proxy >"$MACHINE/etc/apt/apt.conf.d/90proxy" || true
machine --setenv=DEBIAN_FRONTEND=noninteractive --pipe \
    sh -euc 'apt-get update; apt-get install -y iproute2 needrestart procps /root/cygnet_1_*.deb /root/cygnet-pen_1_*.deb' >"$OUT/apt.log" 2>&1 ||
    { tail -n 20 "$OUT/apt.log" >&2; die "the packages cannot be installed"; }
# The check is a unit of the machine, which is switched off at its end.
cat >"$MACHINE/etc/systemd/system/check.service" <<'UNIT'
[Unit]
After=multi-user.target
[Service]
Type=oneshot
TimeoutStartSec=90
ExecStopPost=systemctl --no-block poweroff
ExecStart=/bin/sh -c 'bash -eux /root/check.sh >/root/log 2>&1 && touch /root/passed'
[Install]
WantedBy=default.target
UNIT
mkdir -p "$MACHINE/etc/systemd/system/default.target.wants"
ln -s ../check.service "$MACHINE/etc/systemd/system/default.target.wants/check.service"
machine --private-network --capability=CAP_NET_ADMIN,CAP_NET_RAW,CAP_SYS_NICE --boot >"$OUT/boot.log" 2>&1 || true
if [ ! -e "$MACHINE/root/passed" ]; then
    tail -n 20 "$OUT/boot.log" >&2
    tail -n 40 "$MACHINE/root/log" >&2
    die "the check under systemd failed: see $MACHINE/root/log"
fi
rm -rf "$MACHINE"
say "deb-check: passed"

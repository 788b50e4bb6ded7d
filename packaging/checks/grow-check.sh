#!/bin/sh
# One machine grows into a pair, under a real systemd in a fresh Debian, by the commands of the guide: it gets a certificate from Pebble,
# reloads, upgrades, reboots, grows under load, and loses its power. Root.
#   SUITE=bookworm    CYGNET_BIN: a ready program
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
. "$ROOT/packaging/checks/machines.sh"
. "$ROOT/packaging/checks/site.sh"
cd "$ROOT"

OUT=$TARGET/grow-check
SUITE=${SUITE:-bookworm}
if [ "${1:-}" != isolated ]; then
    [ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, systemd-nspawn)"
    scripts/deps.sh debian deb site
    host_root "$SUITE"
    rm -rf "$OUT"
    OUT=$OUT DPKG_DEB_COMPRESSOR_TYPE=none scripts/package/deb.sh >/dev/null
    isolated packaging/checks/grow-check.sh isolated || die "failed: the logs are in $OUT"
    say "grow-check: passed"
    exit
fi

install_package() { by_guide "$1" "apt install ./cygnet_$(project_version)_amd64.deb" --yes --reinstall >"$OUT/apt.log" 2>&1; }
main_pid() { on lb1 systemctl show --property=MainPID --value cygnet.service; }
runs_installed_program() { on lb1 test "/proc/$(main_pid)/exe" -ef /usr/bin/cygnet; }
is_pair() { on "$1" cygnet status --check | grep 'quorum=2/2'; }
holds() { on "$1" ip address show dev host0 | grep " $VIP/"; }

trap save_journals EXIT
start_server
start_ca
boot lb1 "$SUITE-host" "$FIRST"
boot lb2 "$SUITE-host" 192.0.2.2
install_package lb1
install_package lb2

say "== one file and one command serve a site"
write_site
by_guide lb1 'systemctl enable --now cygnet'
eventually is_served "$FIRST"
by_guide lb1 'cygnet status'
on lb1 setpriv --reuid=nobody --regid=nogroup --groups=cygnet cygnet status >/dev/null

say "== a reload applies a new file in the same process"
start_client
before=$(main_pid)
write_service 8001
on lb1 cygnet config check
on lb1 systemctl reload cygnet
service_responds "$FIRST:8001"
[ "$(main_pid)" = "$before" ] || die "the reload has replaced the process"

say "== a broken file fails the reload, and changes nothing"
write_service none
if on lb1 systemctl reload cygnet; then die "systemctl reload has accepted a broken file"; fi
eventually on lb1 journalctl --unit=cygnet --grep=extra.toml:3
if by_guide lb1 'cygnet config apply' --yes >"$OUT/apply.log" 2>&1; then die "config apply has accepted a broken file"; fi
grep extra.toml:3 "$OUT/apply.log"
service_responds "$FIRST:8001"

say "== a package reports the broken file, and takes over from the running program"
install_package lb1
grep 'the reload has failed' "$OUT/apt.log"
runs_installed_program || die "the previous program still runs"
service_responds "$FIRST:8001"
write_service 8002
install_package lb1
if grep 'the reload has failed\|not started yet' "$OUT/apt.log"; then die "the package reports something untrue"; fi
service_responds "$FIRST:8002"
stop_client

say "== the site is back after a reboot"
reboot_machine lb1
is_served "$FIRST"
assert_one_order

say "== the machine grows into a pair"
start_client
# The node must be able to read the new files, whatever root's umask is.
umask 077
by_guide lb1 "cygnet cluster grow $VIP" --yes >"$OUT/grow.log"
cat "$OUT/grow.log"
by_guide lb2 'cygnet cluster join' "$(sed -n 's/^ *cygnet cluster join//p' "$OUT/grow.log")"
umask 022
by_guide lb2 'systemctl enable --now cygnet'
eventually is_pair lb1
eventually is_pair lb2
eventually is_served "$VIP"

say "== the same directory configures the pair, and the same unit reloads a member"
write_service 8003
by_guide lb1 'cygnet config apply' --yes --wait
service_responds "$VIP:8003"
on lb1 systemctl reload cygnet
eventually is_pair lb1
stop_client

say "== the first machine is a member after a reboot too"
reboot_machine lb1
eventually is_pair lb1
eventually holds lb1
is_served "$FIRST"

say "== without the first machine, the virtual address serves the same certificate"
power_off lb1
eventually holds lb2
is_served "$VIP"
assert_one_order

#!/bin/sh
# The packages of scripts/package/rpm.sh, installed by dnf under a real systemd (packaging/checks/guest/rpm.sh). The machine is a Debian 12 with dnf,
# so this shows that the files and scriptlets work, but nothing about SELinux or another distribution's libraries. Root.
#   CYGNET_BIN, CYGNET_FAST_BIN: ready programs with OpenSSL and with AWS-LC
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
. "$ROOT/packaging/checks/machines.sh"
cd "$ROOT"

OUT=$TARGET/rpm-check
if [ "${1:-}" = isolated ]; then
    check_package rpm bookworm
    exit
fi
[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot, systemd-nspawn)"
scripts/deps.sh debian
scripts/deps.sh rpm
make_packages rpm
rpmbuild --quiet -bb --define "_topdir $OUT/build" --define "_dbpath $OUT/build/db" --define "_rpmdir $OUT" \
    --define '_rpmfilename base-system.rpm' packaging/checks/base-system.spec >/dev/null
host_root bookworm
say "== under systemd"
isolated packaging/checks/rpm-check.sh isolated
say "rpm-check: passed"

#!/bin/sh
# What scripts/package/arm64.sh has built: the Debian package installs with its arm64 dependencies in a fresh Debian 12, and the files of the
# image run a pair under emulation. Root, and Linux 6.7 or newer, where a user namespace can have its own binfmt_misc.
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
cd "$ROOT"

OUT=$TARGET/arm64-check
[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot)"
scripts/deps.sh debian
scripts/deps.sh qemu
scripts/deps.sh image
rm -rf "$OUT"
mkdir -p "$OUT/shared" "$OUT/layout"
version=$(project_version)
cp "$TARGET/deb/cygnet_${version}_arm64.deb" "$(command -v qemu-aarch64-static)" "$OUT/shared/"

debian_base bookworm
say "== the package, with its dependencies"
in_debian "$BASE" "$OUT/root" "$OUT/shared" '
    export DEBIAN_FRONTEND=noninteractive
    quietly() { "$@" >/tmp/log 2>&1 || { cat /tmp/log; exit 1; }; }
    dpkg --add-architecture arm64
    quietly apt-get update
    quietly apt-get install -y --no-install-recommends /cygnet/cygnet_*.deb
    /cygnet/qemu-aarch64-static /usr/bin/cygnet config check /etc/cygnet/node.toml.example'

say "== a pair, from the files of the image"
tar -C "$OUT/layout" -xf "$TARGET/image/cygnet_${version}_arm64.oci.tar"
umoci raw unpack --image "$OUT/layout:localhost/cygnet:$version" "$OUT/image"
# shellcheck disable=SC2016 # expanded inside
QEMU_LD_PREFIX=$OUT/image unshare --map-root-user --mount sh -eu -c '
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
    exec packaging/checks/pair.sh "$0"' "$OUT/image/usr/bin/cygnet"
say "arm64-check: passed"

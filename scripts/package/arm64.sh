#!/bin/sh
# Builds for arm64 on another machine: the program in target/aarch64-unknown-linux-gnu, then its Debian and RPM packages and its image.
# The compilers and libraries are Debian 12's, in a root of their own, so this machine needs no second architecture. Root.
#   scripts/package/arm64.sh [program] [packages]    only these steps
#   PROFILE=release                          the cargo profile; variables that begin with CARGO_PROFILE_ or CARGO_BUILD_ count as well
set -eu
. "$(dirname -- "$0")/../common.sh"
. "$ROOT/scripts/debian.sh"
cd "$ROOT"

[ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, chroot)"
[ $# -gt 0 ] || set -- program packages
PROFILE=${PROFILE:-release}
profile
TRIPLE=aarch64-unknown-linux-gnu
REGISTRY=${CARGO_HOME:-$HOME/.cargo}/registry
scripts/deps.sh debian
debian_with bookworm arm64 cargo-web rustc-web libstd-rust-web-dev:arm64 gcc-aarch64-linux-gnu libc6-dev:arm64 libssl-dev:arm64 \
    pkg-config protobuf-compiler dpkg-dev rpm umoci

# cross COMMAND...: runs it in that root without a network, with the sources read-only at /cygnet and the target folder at /target.
cross() {
    mkdir -p "$BASE/cygnet" "$BASE/target" "$BASE/cargo/registry"
    # shellcheck disable=SC2016 # expanded inside
    unshare --mount --net --pid --fork --kill-child sh -eu -c '
        mount -t proc proc "$1/proc"
        mount --bind -o ro "$2" "$1/cygnet"
        mount --bind "$3" "$1/target"
        mount --bind "$4" "$1/cargo/registry"
        root=$1
        shift 4
        exec chroot "$root" env --chdir=/cygnet PATH=/usr/sbin:/usr/bin LC_ALL=C CARGO_HOME=/cargo CARGO_TARGET_DIR=/target "$@"
    ' sh "$BASE" "$ROOT" "$TARGET" "$REGISTRY" "$@"
}

for step in "$@"; do
    case $step in
        program)
            cargo fetch --locked --quiet
            cross CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
                PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_PATH_aarch64_unknown_linux_gnu=/usr/lib/aarch64-linux-gnu/pkgconfig \
                cargo build --frozen --profile "$PROFILE" --target "$TRIPLE" -p cygnet
            ;;
        packages)
            for format in deb rpm image; do cross "CYGNET_BIN=/target/$TRIPLE/$folder/cygnet" "scripts/package/$format.sh" >/dev/null; done
            ls "$TARGET"/deb/*_arm64.deb "$TARGET"/rpm/*.aarch64.rpm "$TARGET"/image/*_arm64.oci.tar
            ;;
        *) die "unknown step '$step': program or packages" ;;
    esac
done

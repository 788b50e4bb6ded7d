#!/bin/sh
# Debian packages of a program that was built, in target/deb: `cygnet` or `cygnet-aws-lc` (the program, its unit and manuals), and
# `cygnet-pen` (its other names pen and penctl, in the place of Debian's pen).
# OUT: another folder. scripts/package/stage.sh has more variables; DPKG_DEB_COMPRESSOR_TYPE=none is quickest.
set -eu
. "$(dirname -- "$0")/../common.sh"
. "$ROOT/scripts/package/stage.sh"
cd "$ROOT"

OUT=${OUT:-$TARGET/deb}
SYSUSERS="systemd | systemd-standalone-sysusers | systemd-sysusers"

# The packages of the libraries that a program is linked to, in the versions that it needs.
libraries() {
    work=$(mktemp -d)
    mkdir "$work/debian"
    printf 'Source: cygnet\n\nPackage: cygnet\nArchitecture: any\n' >"$work/debian/control"
    (cd "$work" && DEB_HOST_ARCH=$ARCHITECTURE dpkg-shlibdeps -O "$1" 2>/dev/null) | sed -n 's/^shlibs:Depends=//p'
    rm -rf "$work"
}

# pack NAME SCRIPTS, with further fields on standard input: the package of the folder $OUT/NAME, with packaging/deb/SCRIPTS.*.
pack() {
    files=$OUT/$1
    mkdir -p "$files/DEBIAN"
    for script in postinst prerm postrm; do
        if [ -e "packaging/deb/$2.$script" ]; then install -m 0755 "packaging/deb/$2.$script" "$files/DEBIAN/$script"; fi
    done
    # The administrator's changes there stay in an upgrade.
    if [ -d "$files/etc" ]; then (cd "$files" && find etc -type f | sed 's|^|/|') >"$files/DEBIAN/conffiles"; fi
    {
        printf 'Package: %s\nVersion: %s\nArchitecture: %s\n' "$1" "$VERSION" "$ARCHITECTURE"
        printf 'Maintainer: The Cygnet maintainers\nSection: net\nPriority: optional\nInstalled-Size: %s\n' "$(du -sk "$files/usr" | cut -f 1)"
        cat
    } >"$files/DEBIAN/control"
    dpkg-deb --root-owner-group --build "$files" "$OUT/$1_${VERSION}_$ARCHITECTURE.deb" >/dev/null
    rm -rf "$files"
}

depends=$(libraries "$(realpath "$BINARY")")
[ -n "$depends" ] || die "dpkg-shlibdeps does not find the libraries of $BINARY"
stage "$OUT/$NAME" "$OUT/cygnet-pen"
# Debian's zsh reads site-functions only below /usr/local.
mv "$OUT/$NAME/usr/share/zsh/site-functions" "$OUT/$NAME/usr/share/zsh/vendor-completions"
# The two main packages have the same files and replace each other, so dpkg lets the old one disappear without removing it (Debian
# Policy 7.6.1). With Conflicts, apt would remove it first, and that stops the node.
pack "$NAME" cygnet <<FIELDS
Depends: $depends, ca-certificates, $SYSUSERS
Replaces: $OTHER
Suggests: cygnet-pen
Description: high-availability HTTP, TLS, TCP and UDP load balancer, with $LIBRARY
 Balances HTTP, TLS, TCP and UDP, holds the virtual address of a pair by VRRP or CARP, and moves it without breaking a connection; both nodes
 share configuration, sticky clients and server health.
FIELDS
pack cygnet-pen cygnet-pen <<FIELDS
Depends: cygnet (= $VERSION) | cygnet-aws-lc (= $VERSION), $SYSUSERS
Provides: pen
Conflicts: pen
Replaces: pen
Description: Cygnet in the place of the load balancer pen
 The programs pen and penctl, with their options, commands and answers, by Cygnet.
FIELDS
say "Install, or upgrade a node that runs, with: apt install $OUT/${NAME}_${VERSION}_$ARCHITECTURE.deb"
say "Only to replace pen, add: $OUT/cygnet-pen_${VERSION}_$ARCHITECTURE.deb"

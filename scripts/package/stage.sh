# What the package formats share: sourced, after common.sh. The program says which package it belongs in.
#   CYGNET_BIN   a ready program, of any architecture and with either TLS library
#   VERSION      another one than that of Cargo.toml
# shellcheck shell=sh disable=SC2034 # used by those that source it

umask 022
VERSION=${VERSION:-$(project_version)}
BINARY=${CYGNET_BIN:-$TARGET/release/cygnet}
[ -x "$BINARY" ] || die "$BINARY is not there: make release first"
for generated in cygnet-config.5 schemas; do
    [ -e "$TARGET/man/$generated" ] || die "$TARGET/man/$generated is not there: make man first"
done

# The shared libraries that a program or library names.
needed_libraries() { LC_ALL=C readelf --dynamic "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'; }

# The architecture as the kernel and RPM call it, and as Debian and OCI do.
case $(LC_ALL=C readelf --file-header "$BINARY" | grep Machine:) in
    *X86-64) MACHINE=x86_64 ARCHITECTURE=amd64 ;;
    *AArch64) MACHINE=aarch64 ARCHITECTURE=arm64 ;;
    *) die "$BINARY is a program for neither amd64 nor arm64" ;;
esac
if needed_libraries "$BINARY" | grep -q '^libssl\.'; then
    NAME=cygnet OTHER=cygnet-aws-lc LIBRARY="the system's OpenSSL"
else
    NAME=cygnet-aws-lc OTHER=cygnet LIBRARY="AWS-LC"
fi

# Keeps the names of functions, for a backtrace, but not the lines, which are three quarters of the size.
strip_program() { "$MACHINE-linux-gnu-strip" --strip-debug "$1"; }

# stage MAIN PEN: the files of the main package and of cygnet-pen, in these two folders.
stage() {
    rm -rf "$1" "$2"
    CYGNET_BIN=$BINARY DESTDIR=$1 PREFIX=/usr "$ROOT/scripts/install.sh" >/dev/null
    strip_program "$1/usr/bin/cygnet"
    find "$1/usr/share/man" -name '*.[15]' -exec gzip -9n {} +
    for file in bin/pen bin/penctl share/man/man1/pen.1.gz share/man/man1/penctl.1.gz lib/sysusers.d/cygnet-pen.conf \
        lib/systemd/system/pen@.service; do
        mkdir -p "$2/usr/$(dirname -- "$file")"
        mv "$1/usr/$file" "$2/usr/$file"
    done
    install -D -m 0644 "$ROOT/LICENSE-MIT" "$1/usr/share/doc/cygnet/copyright"
    install -D -m 0644 "$ROOT/LICENSE-MIT" "$2/usr/share/doc/cygnet-pen/copyright"
    for file in next-steps prometheus/cygnet.rules.yml grafana/cygnet.dashboard.json; do
        install -m 0644 "$ROOT/packaging/$file" "$1/usr/share/cygnet/"
    done
    # By this file a package's removal script knows whether the other package has taken its place.
    say "$NAME" >"$1/usr/share/cygnet/package"
}

#!/bin/sh
# Installs the program, its other names (pen, penctl), the manual pages, completions, schemas, the systemd units and their users, the
# kernel's settings, and the files for needrestart, fail2ban and logrotate (docs/reference/installation.md). Starts and enables nothing.
# A pen that is there already and is not ours stays.
#   DESTDIR=  a staging root (packages, chroots)    PREFIX=/usr/local
set -eu
. "$(dirname -- "$0")/common.sh"

DESTDIR=${DESTDIR:-}
PREFIX=${PREFIX:-/usr/local}
BINARY=${CYGNET_BIN:-$TARGET/release/cygnet}
[ -x "$BINARY" ] || die "$BINARY is not there: make release first"

install -D -m 0755 "$BINARY" "$DESTDIR$PREFIX/bin/cygnet"
if [ -d "$TARGET/man" ]; then
    for page in "$TARGET"/man/*.[15]; do
        [ -e "$page" ] || continue
        install -D -m 0644 "$page" "$DESTDIR$PREFIX/share/man/man${page##*.}/$(basename -- "$page")"
    done
fi
if [ -d "$TARGET/man/completions" ]; then
    install -D -m 0644 "$TARGET/man/completions/bash" "$DESTDIR$PREFIX/share/bash-completion/completions/cygnet"
    install -D -m 0644 "$TARGET/man/completions/zsh" "$DESTDIR$PREFIX/share/zsh/site-functions/_cygnet"
    install -D -m 0644 "$TARGET/man/completions/fish" "$DESTDIR$PREFIX/share/fish/vendor_completions.d/cygnet.fish"
fi
if [ -d "$TARGET/man/schemas" ]; then
    install -D -m 0644 -t "$DESTDIR$PREFIX/share/cygnet" "$TARGET"/man/schemas/*
fi
for name in pen penctl; do
    link=$DESTDIR$PREFIX/bin/$name
    if [ -e "$link" ] && [ "$(readlink -- "$link")" != cygnet ]; then
        warn "$link is there already and is another program: left alone"
    else
        ln -sf cygnet "$link"
    fi
    install -D -m 0644 "$ROOT/docs/man/$name.1" "$DESTDIR$PREFIX/share/man/man1/$name.1"
done
# The documents, where they came along. Links in them to what stays in the repository become plain text, and the manual pages say where
# they are.
if [ -e "$ROOT/README.md" ]; then
    doc=$PREFIX/share/doc/cygnet
    install -d -m 0755 "$DESTDIR$doc"
    install -m 0644 "$ROOT/README.md" "$ROOT/CHANGELOG.md" "$DESTDIR$doc/"
    (cd "$ROOT" && find docs -path docs/develop -prune -o \( -name '*.md' -o -name '*.png' -o -name '*.svg' \) -print) | while read -r page; do
        install -D -m 0644 "$ROOT/$page" "$DESTDIR$doc/$page"
    done
    cp -r "$ROOT/examples" "$DESTDIR$doc/"
    find "$DESTDIR$doc" -name '*.md' | while read -r page; do
        # shellcheck disable=SC2016 # Perl's own
        (cd "$(dirname -- "$page")" && perl -pi -e 's{\[([^]]*)\]\((?!\w+:|#)([^)#]+)[^)]*\)}{-e $2 ? $& : $1}ge' "$(basename -- "$page")")
    done
    for page in "$DESTDIR$PREFIX"/share/man/man[15]/cygnet*; do
        [ ! -e "$page" ] || sed -E -i "s#(^|[^/])docs/([a-z0-9/\\\\-]*\.md)#\1$doc/docs/\2#g" "$page"
    done
fi
install -D -m 0644 "$ROOT/packaging/systemd/pen.sysusers" "$DESTDIR/usr/lib/sysusers.d/cygnet-pen.conf"
install -D -m 0644 "$ROOT/packaging/systemd/cygnet.sysusers" "$DESTDIR/usr/lib/sysusers.d/cygnet.conf"
install -d -m 0755 "$DESTDIR/usr/lib/systemd/system"
sed "s|/usr/bin/cygnet|$PREFIX/bin/cygnet|" "$ROOT/packaging/systemd/cygnet.service" \
    >"$DESTDIR/usr/lib/systemd/system/cygnet.service"
sed "s|/usr/bin/pen|$PREFIX/bin/pen|" "$ROOT/packaging/systemd/pen@.service" \
    >"$DESTDIR/usr/lib/systemd/system/pen@.service"
install -D -m 0644 "$ROOT/packaging/sysctl.conf" "$DESTDIR/usr/lib/sysctl.d/50-cygnet.conf"
install -D -m 0755 "$ROOT/packaging/needrestart/cygnet.service" "$DESTDIR/etc/needrestart/restart.d/cygnet.service"
install -D -m 0644 "$ROOT/packaging/fail2ban/cygnet.conf" "$DESTDIR/etc/fail2ban/filter.d/cygnet.conf"
install -D -m 0644 "$ROOT/packaging/fail2ban/action.conf" "$DESTDIR/etc/fail2ban/action.d/cygnet.conf"
# An existing file may have been edited.
[ -e "$DESTDIR/etc/logrotate.d/cygnet" ] || install -D -m 0644 "$ROOT/packaging/logrotate/cygnet" "$DESTDIR/etc/logrotate.d/cygnet"
install -d -m 0755 "$DESTDIR/etc/cygnet"
# What was built may have come here without them.
if [ -d "$ROOT/examples" ]; then
    install -m 0644 "$ROOT/examples/pair/lb1/node.toml" "$DESTDIR/etc/cygnet/node.toml.example"
fi

if [ -z "$DESTDIR" ]; then
    if have systemd-sysusers; then systemd-sysusers cygnet.conf cygnet-pen.conf; fi
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        # The settings of the administrator count more.
        /usr/lib/systemd/systemd-sysctl --prefix=/net/ipv4/tcp_tw_reuse || warn "net.ipv4.tcp_tw_reuse stays as it is"
    fi
    say "installed $PREFIX/bin/cygnet"
    cat "$ROOT/packaging/next-steps"
fi

#!/bin/sh
# An OCI image of a program that was built, as an archive in target/image: the program, the libraries and CA certificates of this
# Debian, and no shell. Needs neither root nor a daemon.
# OUT: another folder. IMAGE: another name than localhost/cygnet:VERSION. scripts/package/stage.sh has more variables.
set -eu
. "$(dirname -- "$0")/../common.sh"
. "$ROOT/scripts/package/stage.sh"

OUT=${OUT:-$TARGET/image}
IMAGE=${IMAGE:-localhost/$NAME:$VERSION}
LIBRARIES=/usr/lib/$MACHINE-linux-gnu
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
FILES=$WORK/files

# copy FILE: to the same path in the image, following links.
copy() { install -D -m "$(stat -L -c %a "$1")" "$1" "$FILES$1"; }

# Adds a Debian package's licence, and its entry where vulnerability scanners look for it in an image without dpkg.
credit() {
    copy "/usr/share/doc/${1%:*}/copyright"
    dpkg-query --status "$1" >"$FILES/var/lib/dpkg/status.d/${1%:*}"
}

# Adds the libraries that a file needs, and those that they need.
copy_libraries() {
    for library in $(needed_libraries "$1"); do
        [ ! -e "$FILES$LIBRARIES/$library" ] || continue
        copy "$LIBRARIES/$library"
        credit "$(dpkg-query --search "*lib/$MACHINE-linux-gnu/$library" | sed 's/: .*//; q')"
        copy_libraries "$LIBRARIES/$library"
    done
}

mkdir -p "$FILES/etc/cygnet" "$FILES/run/cygnet" "$FILES/var/lib/cygnet" "$FILES/var/log/cygnet" "$FILES/var/lib/dpkg/status.d" "$OUT"
install -D -m 0755 "$BINARY" "$FILES/usr/bin/cygnet"
strip_program "$FILES/usr/bin/cygnet"
install -D -m 0644 "$ROOT/LICENSE-MIT" "$FILES/usr/share/doc/cygnet/copyright"
install -D -m 0644 -t "$FILES/usr/share/cygnet" "$TARGET"/man/schemas/*
copy_libraries "$BINARY"
loader=$(LC_ALL=C readelf --program-headers "$BINARY" | sed -n 's/.*interpreter: \(.*\)\]/\1/p')
mkdir -p "$FILES${loader%/*}"
ln -sr "$FILES$LIBRARIES/${loader##*/}" "$FILES$loader"
# Debian's own CAs only: this machine's bundle may have private ones.
mkdir -p "$FILES/etc/ssl/certs" "$FILES/usr/lib/ssl"
awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$FILES/etc/ssl/certs/ca-certificates.crt"
ln -s /etc/ssl/certs/ca-certificates.crt "$FILES/usr/lib/ssl/cert.pem"
ln -s certs/ca-certificates.crt "$FILES/etc/ssl/cert.pem"
credit ca-certificates
copy /etc/os-release
say 'root:x:0:0:root:/:/nonexistent' >"$FILES/etc/passwd"
say 'root:x:0:' >"$FILES/etc/group"

tar -C "$FILES" --sort=name --owner=0 --group=0 --numeric-owner -cf "$WORK/layer.tar" .
image=$WORK/layout:$IMAGE
umoci init --layout "$WORK/layout"
umoci new --image "$image"
umoci raw add-layer --image "$image" "$WORK/layer.tar"
umoci config --image "$image" --os linux --architecture "$ARCHITECTURE" --config.env PATH=/usr/bin \
    --config.env STATE_DIRECTORY=/var/lib/cygnet --config.entrypoint /usr/bin/cygnet --config.cmd run \
    --config.label "org.opencontainers.image.title=$NAME" --config.label "org.opencontainers.image.version=$VERSION" \
    --config.label "org.opencontainers.image.licenses=MIT OR Apache-2.0"
umoci gc --layout "$WORK/layout"
# `docker load` finds the configuration and the layer only through a manifest.json in Docker's own format.
blobs_in() { grep -o 'sha256:[0-9a-f]*' "$WORK/layout/$1" | sed 's|sha256:|blobs/sha256/|'; }
blobs=$(blobs_in "$(blobs_in index.json)")
# shellcheck disable=SC2086 # two words
printf '[{"Config":"%s","Layers":["%s"],"RepoTags":["%s"]}]\n' $blobs "$IMAGE" >"$WORK/layout/manifest.json"
archive=$OUT/${NAME}_${VERSION}_$ARCHITECTURE.oci.tar
tar -C "$WORK/layout" --sort=name --owner=0 --group=0 --mode=a+rX -cf "$archive" blobs index.json manifest.json oci-layout
say "The image $IMAGE; load it with: docker load -i $archive"
say "For Kubernetes: ctr --namespace k8s.io images import $archive"

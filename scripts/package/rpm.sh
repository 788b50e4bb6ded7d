#!/bin/sh
# RPM packages of a program that was built, in target/rpm: `cygnet` or `cygnet-aws-lc`, and `cygnet-pen`.
# OUT: another folder. RPM_PAYLOAD: the compression; w.ufdio, which is none, is quickest. scripts/package/stage.sh has more variables.
set -eu
. "$(dirname -- "$0")/../common.sh"
. "$ROOT/scripts/package/stage.sh"

OUT=${OUT:-$TARGET/rpm}
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
mkdir -p "$OUT"
stage "$WORK/main" "$WORK/pen"
rpmbuild --quiet -bb --target "$MACHINE" --define "_topdir $WORK" --define "_dbpath $WORK/db" --define "_rpmdir $(realpath "$OUT")" \
    --define '_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' --define "_binary_payload ${RPM_PAYLOAD:-w6.xzdio}" \
    --define "cygnet_name $NAME" --define "cygnet_other $OTHER" --define "cygnet_library $LIBRARY" \
    --define "cygnet_version $VERSION" --define "cygnet_stage $WORK" "$ROOT/packaging/rpm/cygnet.spec" >/dev/null
say "Install, or upgrade a node that runs, with: dnf install $OUT/$NAME-$VERSION-1.$MACHINE.rpm"
say "Only to replace pen, add: $OUT/cygnet-pen-$VERSION-1.$MACHINE.rpm"

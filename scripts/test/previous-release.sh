#!/bin/sh
# Builds the optimised program of the previous release from the repository's history, unless it is there already, and prints its path.
#
#   scripts/test/previous-release.sh [--if-built]    --if-built builds nothing
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"

# 0.5.0
COMMIT=3d69b17
if_built=""
for option; do
    case $option in
        --if-built) if_built=1 ;;
        *) die "unknown option '$option': see the head of this script" ;;
    esac
done
FOLDER=$(realpath -m "$TARGET/previous-release/$COMMIT/release")

if [ ! -x "$FOLDER/cygnet" ]; then
    if [ -n "$if_built" ]; then exit; fi
    commit=$(git rev-parse --quiet --verify "$COMMIT^{commit}") ||
        die "the history lacks the previous release $COMMIT: try git fetch --unshallow"
    rm -rf "$FOLDER/source"
    mkdir -p "$FOLDER/source"
    git archive --output "$FOLDER/source.tar" "$commit"
    tar -x -f "$FOLDER/source.tar" -C "$FOLDER/source"
    CYGNET_COMMIT=$commit cargo build --locked --manifest-path "$FOLDER/source/Cargo.toml" --target-dir "$FOLDER/build" \
        --release -p cygnet >&2
    mv "$FOLDER/build/release/cygnet" "$FOLDER/cygnet"
    rm -rf "$FOLDER/source.tar" "$FOLDER/source" "$FOLDER/build"
fi
say "$FOLDER/cygnet"

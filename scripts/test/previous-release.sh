#!/bin/sh
# Builds the program of the previous release from the repository's history, unless it is there already, and prints its path.
set -eu
. "$(dirname -- "$0")/../common.sh"
cd "$ROOT"

# 0.5.0
COMMIT=3d69b17
FOLDER=$(realpath -m "$TARGET/previous-release/$COMMIT")

if [ ! -x "$FOLDER/cygnet" ]; then
    commit=$(git rev-parse --quiet --verify "$COMMIT^{commit}") ||
        die "the history lacks the previous release $COMMIT: try git fetch --unshallow"
    rm -rf "$FOLDER/source"
    mkdir -p "$FOLDER/source"
    git archive --output "$FOLDER/source.tar" "$commit"
    tar -x -f "$FOLDER/source.tar" -C "$FOLDER/source"
    # Unoptimised, like the program that the tests run beside it: that checks overflows and debug assertions.
    CYGNET_COMMIT=$commit cargo build --locked --manifest-path "$FOLDER/source/Cargo.toml" --target-dir "$FOLDER/build" \
        -p cygnet >&2
    mv "$FOLDER/build/debug/cygnet" "$FOLDER/cygnet"
    rm -rf "$FOLDER/source.tar" "$FOLDER/source" "$FOLDER/build"
fi
say "$FOLDER/cygnet"

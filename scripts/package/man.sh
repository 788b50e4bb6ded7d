#!/bin/sh
# The manual pages, in target/man: the program writes those of its commands; that of its files is made of docs/reference/keys.
# The shells' completion scripts come from the same definitions, and go to target/man/completions.
# The JSON Schemas go to target/man/schemas, because a package's own program may be for another architecture.
set -eu
. "$(dirname -- "$0")/../common.sh"

BINARY=${CYGNET_BIN:-$TARGET/release/cygnet}
[ -x "$BINARY" ] || die "$BINARY is not there: make release first"
rm -rf "$TARGET/man"
mkdir -p "$TARGET/man/completions" "$TARGET/man/schemas"
"$BINARY" man "$TARGET/man"
for shell in bash zsh fish; do "$BINARY" completions "$shell" >"$TARGET/man/completions/$shell"; done
"$BINARY" config schema >"$TARGET/man/schemas/cluster.schema.json"
"$BINARY" config schema node >"$TARGET/man/schemas/node.schema.json"

# The overview, the pages of the tables in the order of its links, and the page on changes.
pages() (
    cd "$ROOT/docs/reference/keys"
    printf '# Name\n\nnode.toml, cluster.toml - configuration files of the Cygnet load balancer\n\n'
    sed '1s/.*/# Description/' README.md
    grep -oE '\]\([A-Za-z.]+\.md\)' README.md | tr -d ']()' | while read -r page; do
        echo
        cat "$page"
    done
    echo
    sed 's|](|](../|g' ../config-apply.md
    printf '\n# See also\n\ncygnet(1), cygnet-config(1), cygnet-run(1), cygnet-server(1)\n'
)
# Tables are too wide for a terminal: each row becomes a term and its definition.
lists() {
    awk -F ' *[|] *' '
        !/^[|]/ { row = 0; print; next }
        ++row < 3 { next }
        { print ""; print $2; print ": " $3 }'
}
# A terminal has no links. One to a page becomes docs/PAGE.md, which install.sh makes an absolute path; one to a key becomes its text.
unlink_pages() {
    # shellcheck disable=SC2016 # Markdown's backticks
    sed -E 's|\]\(\.\./\.\./|](docs/|g; s|\]\(\.\./|](docs/reference/|g
        s|\[[^][]*\.md\]\((docs/[^)#]*)[^)]*\)|\1|g; s|\[([^][]*)\]\((docs/[^)#]*)[^)]*\)|\1 (\2)|g
        s|\[(`[^`]*`)\]\([^)]*\)|\1|g; s|\[([^][]*)\]\([^)]*\)|\1|g'
}
# Hyphenation is off, because it would split the names of keys.
pages | lists | unlink_pages |
    lowdown -s -tman -m title=cygnet-config -m section=5 |
    sed '/^\.TH /i .nr HY 0' >"$TARGET/man/cygnet-config.5"

#!/bin/sh
# moved-pages.sh FOLDER: writes a page for each line of packaging/moved-pages.txt, with links to its successors.
set -eu
. "$(dirname -- "$0")/../common.sh"

[ $# -eq 1 ] || die "usage: moved-pages.sh FOLDER"
# Every user may read the manual.
umask 022

print_page() { # print_page SUCCESSOR...
    printf '# This page has moved\n\n'
    for successor; do
        title=$(sed -n '1s/^# //p' "$ROOT/docs/${successor%#*}")
        case $successor in
            *'#'*)
                heading=$(say "${successor#*#}" | sed 's/-/ /g; s/./\u&/')
                printf '\n## %s\n\nSee [%s](%s).\n' "$heading" "$title" "$successor"
                ;;
            *) say "- [$title]($successor)" ;;
        esac
    done
}

while read -r page successors; do
    case $page in '' | '#'*) continue ;; esac
    # shellcheck disable=SC2086 # words
    print_page $successors >"$1/$page"
done <"$ROOT/packaging/moved-pages.txt"

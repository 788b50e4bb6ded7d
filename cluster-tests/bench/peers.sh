#!/bin/sh
# Runs a command with the HAProxy, nginx, Caddy and curl of another Debian release, and with its OpenSSL for Cygnet.
#
#   CYGNET_BIN=target/release/cygnet cluster-tests/bench/peers.sh trixie target/release/cygnet-bench run
#
# Installs nothing: the packages are unpacked into target/peers/SUITE. Remove that folder to get newer ones.
# Needs apt with a Debian mirror among its sources, and patchelf (docs/develop/benchmarks.md).
set -eu

PACKAGES="haproxy nginx libnginx-mod-stream caddy curl"
KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg

fail() {
    echo "peers.sh: $*" >&2
    exit 2
}

# Downloads the packages with all their libraries, because apt's empty status file says that nothing is installed.
download() {
    # shellcheck disable=SC2016 # apt expands the field.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    [ -n "$mirror" ] || fail "apt knows no Debian mirror; run apt-get update"
    mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$apt/empty"
    : >"$apt/status"
    for source in "$suite" "$suite-backports"; do
        echo "deb [signed-by=$KEYRING target=Packages] $mirror $source main"
    done >"$apt/sources.list"
    # Debian 13 itself has the same Caddy as Debian 12.
    printf 'Package: caddy\nPin: release o=Debian Backports\nPin-Priority: 500\n' >"$apt/preferences"
    # The machine's hooks are cleared, because they would change its own caches.
    cat >"$apt/apt.conf" <<END
#clear APT::Update;
Dir::Cache "$apt";
Dir::State "$apt";
Dir::State::status "$apt/status";
Dir::Etc::sourcelist "$apt/sources.list";
Dir::Etc::sourceparts "$apt/empty";
Dir::Etc::preferences "$apt/preferences";
Dir::Etc::preferencesparts "$apt/empty";
END
    apt-get -qq -c "$apt/apt.conf" update --error-on=any
    # shellcheck disable=SC2086 # A list of words.
    apt-get -qq -c "$apt/apt.conf" install --download-only --no-install-recommends $PACKAGES
}

# Writes the suite's loader and libraries into a program. A wrapper would be bypassed when the program executes itself
# again for a reload or an upgrade, and LD_LIBRARY_PATH would also reach the machine's own programs.
relink() {
    loader=$(patchelf --print-interpreter "$1")
    loader=$(find "$root" -type f -name "${loader##*/}")
    [ -f "$loader" ] || fail "$suite has no loader for $1"
    libraries=${loader%/*}
    patchelf --set-interpreter "$loader" "$1"
    # Unlike RUNPATH, RPATH also applies to indirect dependencies. Before Debian 13, /lib and /usr/lib are separate.
    patchelf --force-rpath --set-rpath "$libraries:$root/usr/lib/${libraries##*/}" "$1"
}

unpack() {
    mkdir "$root" "$folder/bin"
    for package in "$apt"/archives/*.deb; do
        dpkg-deb --extract "$package" "$root"
    done
    for program in sbin/haproxy sbin/nginx bin/caddy bin/curl; do
        relink "$root/usr/$program"
        ln -s "$root/usr/$program" "$folder/bin/"
    done
    rm -r "$apt"
}

# Points the variable $1, if it is set, to a relinked copy of the Cygnet that it names.
replace_cygnet() {
    original=$(printenv "$1") || return 0
    [ -f "$original" ] || fail "$1 is $original, which is not there"
    # Each original has a folder, so that a run with another program does not replace this one.
    copy=$folder/cygnet/$(realpath "$original" | cksum | cut -d ' ' -f 1)/cygnet
    install -D "$original" "$copy.new"
    relink "$copy.new"
    mv "$copy.new" "$copy"
    export "$1=$copy"
}

[ $# -ge 2 ] || fail "usage: cluster-tests/bench/peers.sh SUITE COMMAND..."
suite=$1
shift
case $suite in
    '' | *[!a-z]*) fail "'$suite' is not the name of a Debian release, such as trixie" ;;
esac
[ -n "${CYGNET_BIN:-}" ] || fail "CYGNET_BIN must name the program to measure"
command -v patchelf >/dev/null || fail "patchelf is not installed: scripts/deps.sh peers"

cache=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}/peers")
folder=$cache/$suite
apt=$folder/apt
root=$folder/root
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9

# The stamp is written last. It names the folder, because the programs contain its path.
stamp="$folder $PACKAGES"
if [ "$(cat "$folder/stamp" 2>/dev/null)" != "$stamp" ]; then
    echo "peers.sh: unpacking the peers of $suite into $folder" >&2
    rm -rf "$folder"
    download >&2
    unpack
    echo "$stamp" >"$folder/stamp"
fi
for variable in CYGNET_BIN CYGNET_FAST_BIN CYGNET_OLD_BIN; do
    replace_cygnet "$variable"
done

export PATH="$folder/bin:$PATH"
export CYGNET_NGINX_STREAM="$root/usr/lib/nginx/modules/ngx_stream_module.so"
exec "$@" 9>&-

# Fresh Debian systems to try things in: sourced, after common.sh. Root; each downloads about 100 MB the first time.
# shellcheck shell=sh

# mirror [SUITE]: the mirrors that this machine itself uses for Debian 12, or that suite, in either format of apt's sources.
mirror() {
    cat /etc/apt/sources.list /etc/apt/sources.list.d/*.list 2>/dev/null |
        sed -n "s/^deb \(\[[^]]*\] \)\{0,1\}\([^ ]*\) ${1:-bookworm} main.*/\2/p"
    cat /etc/apt/sources.list.d/*.sources 2>/dev/null |
        awk -v suite="${1:-bookworm}" '/^URIs:/ { uri = $2 } /^Suites:/ { for (i = 2; i <= NF; i++) if ($i == suite) print uri }'
}

# debian_base SUITE: sets BASE to a minimal Debian of that suite, which is installed the first time.
debian_base() {
    BASE=$TARGET/roots/$1
    if [ -e "$BASE/.complete" ]; then return; fi
    from=$(mirror | head -n 1)
    [ -n "$from" ] || die "apt's sources have no mirror of bookworm"
    say "== debootstrap $1 from $from"
    rm -rf "$BASE"
    mkdir -p "$BASE"
    unshare --mount --pid --fork --kill-child \
        debootstrap --variant=minbase --include=ca-certificates,systemd "$1" "$BASE" "$from" >"$BASE.log" 2>&1 ||
        { tail -n 20 "$BASE.log" >&2; die "debootstrap failed"; }
    touch "$BASE/.complete"
}

# debian_with SUITE NAME PACKAGE...: sets BASE to a copy of that suite with these packages and today's security updates. It is kept until
# the list changes.
debian_with() {
    debian_base "$1"
    minimal=$BASE BASE=$BASE-$2 security=$1-security
    shift 2
    if [ "$(cat "$BASE/.complete" 2>/dev/null)" = "$*" ]; then return; fi
    say "== installing in $BASE: $*"
    [ -d "$BASE" ] || { rm -rf "$BASE.new" && cp -a "$minimal" "$BASE.new" && mv "$BASE.new" "$BASE"; }
    mirror bookworm-security | sed "s/.*/deb & $security main/; q" >"$BASE/etc/apt/sources.list.d/security.list"
    cp -L /etc/resolv.conf "$BASE/etc/resolv.conf"
    apt-config dump Acquire | grep -i proxy >"$BASE/etc/apt/apt.conf.d/90proxy" || true
    printf '#!/bin/sh\nexit 101\n' >"$BASE/usr/sbin/policy-rc.d"
    chmod +x "$BASE/usr/sbin/policy-rc.d"
    # shellcheck disable=SC2016 # expanded inside
    unshare --mount --pid --fork --kill-child --root="$BASE" --mount-proc \
        env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive sh -eu -c '
        case $* in *:arm64*) dpkg --add-architecture arm64 ;; esac
        apt-get update
        apt-get dist-upgrade -y --no-install-recommends -o DPkg::Options::=--force-unsafe-io "$@"
        apt-get clean' sh "$@" </dev/null >"$BASE.log" 2>&1 || { tail -n 20 "$BASE.log" >&2; die "apt-get install failed"; }
    rm "$BASE/usr/sbin/policy-rc.d"
    say "$*" >"$BASE/.complete"
}

# in_debian BASE WORK SHARED SCRIPT: runs the shell script in an overlay over the base, as root, in mount and process namespaces that end
# with it; SHARED is at /cygnet, read-only. It may start nothing that stays.
in_debian() {
    rm -rf "${2:?}"
    mkdir -p "$2/upper" "$2/work" "$2/root"
    # shellcheck disable=SC2016 # expanded inside
    unshare --mount --pid --fork --kill-child sh -eu -c '
        base=$1 work=$2 shared=$3 script=$4
        root=$work/root
        mount -t overlay overlay -o "lowerdir=$base,upperdir=$work/upper,workdir=$work/work" "$root"
        mount -t proc proc "$root/proc"
        mount -t tmpfs tmpfs "$root/tmp"
        mkdir -p "$root/cygnet"
        mount --bind "$shared" "$root/cygnet"
        mount -o remount,bind,ro "$root/cygnet"
        cp -L /etc/resolv.conf "$root/etc/resolv.conf"
        # A proxy that apt needs here, it needs there.
        apt-config dump Acquire | grep -i proxy >"$root/etc/apt/apt.conf.d/90proxy" || true
        chroot "$root" /usr/bin/env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C \
            sh -eu -c "$script" </dev/null
        # This shell is all that runs in its process namespace, or something was started. (No forks while looking.)
        left=""
        for comm in "$root"/proc/[0-9]*/comm; do
            [ "$comm" != "$root/proc/1/comm" ] || continue
            read -r process <"$comm" && left="$left $process"
        done
        [ -z "$left" ] || { echo "still running:$left" >&2; exit 1; }
    ' sh "$1" "$2" "$3" "$4"
    rm -rf "${2:?}"
}

# Machines to try packages on: containers that boot systemd, on a bridge of their own. Sourced, after common.sh and debian.sh. Root.
# The bridge has the address 192.0.2.254, and a machine's interface is host0. OUT is the check's folder, with its packages and logs.
# shellcheck shell=sh

# host_root SUITE: sets BASE to that Debian with the programs that the checks use.
host_root() {
    case $1 in
        bookworm) special="dnf" ;;
        *) special="containerd runc busybox-static" ;;
    esac
    # shellcheck disable=SC2086 # words
    debian_with "$1" host iproute2 procps curl openssl haproxy keepalived needrestart logrotate bash-completion zsh \
        openssh-server python3-apt $special
}

# isolated COMMAND...: runs it in namespaces and a cgroup that end with it, so that neither it nor its machines see this one's network.
isolated() {
    cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)/cygnet-check.$$
    mkdir "$cgroup"
    trap 'find "$cgroup" -depth -type d -delete; exit 130' INT TERM HUP
    status=0
    # shellcheck disable=SC2016 # expanded inside
    sh -eu -c 'echo $$ >"$0/cgroup.procs"; exec "$@"' "$cgroup" \
        unshare --cgroup --mount --net --pid --fork --kill-child --mount-proc sh -eu -c '
            mount -t tmpfs tmpfs /run
            mount -t sysfs sysfs /sys
            mount -t cgroup2 cgroup2 /sys/fs/cgroup
            ip link set lo up
            ip link add br0 up type bridge
            ip address add 192.0.2.254/24 dev br0
            "$@"' sh "$@" </dev/null || status=$?
    find "$cgroup" -depth -type d -delete
    return "$status"
}

# eventually COMMAND...: repeats it until it succeeds, for two minutes at most.
eventually() {
    deadline=$(($(date +%s) + 120))
    until "$@" >/run/eventually.log 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || die "timed out: $*: $(cat /run/eventually.log)"
        sleep 0.3
    done
}

# on NAME COMMAND...: runs it as root on that machine.
on() {
    init=$(cat "/sys/fs/cgroup/$1/payload/init.scope/cgroup.procs")
    shift
    nsenter --all --target "${init%%[!0-9]*}" env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin LC_ALL=C.UTF-8 HOME=/root "$@"
}

# boot NAME SYSTEM ADDRESS [OPTION...]: within `isolated`, boots a new machine from target/roots/SYSTEM. Its changes stay in memory.
# $OUT is its /packages, the checks are in /checks, and its root is /run/machines/NAME/root here. The options are systemd-nspawn's.
boot() {
    name=$1 system=$2 address=$3 machine=/run/machines/$1
    shift 3
    mkdir -p "$machine/upper" "$machine/work" "$machine/root"
    mount -t overlay overlay -o "lowerdir=$TARGET/roots/$system,upperdir=$machine/upper,workdir=$machine/work" "$machine/root"
    say "$name" >"$machine/root/etc/hostname"
    # Each check starts the services that it needs.
    rm -rf "$machine/root/etc/systemd/system/"*.wants "$OUT/$name.log"
    cat >"$machine/root/etc/systemd/system/address.service" <<FILE
[Unit]
Before=network-online.target
[Service]
Type=oneshot
ExecStart=ip link set host0 up
ExecStart=ip address add $address/24 dev host0
[Install]
WantedBy=multi-user.target
FILE
    systemctl --quiet --root="$machine/root" enable address.service
    power_on "$name" "$@"
}

# power_on NAME [OPTION...]: starts a machine that `boot` has created.
power_on() {
    name=$1
    shift
    mkdir "/sys/fs/cgroup/$name"
    # shellcheck disable=SC2016 # expanded inside
    sh -eu -c 'echo $$ >"/sys/fs/cgroup/$0/cgroup.procs"; exec systemd-nspawn --machine="$0" "$@"' "$name" \
        --quiet --boot --directory="/run/machines/$name/root" --register=no --keep-unit --link-journal=no --resolv-conf=off \
        --network-bridge=br0 --bind-ro="$OUT:/packages" --bind-ro="$ROOT/packaging/checks/guest:/checks" "$@" >>"$OUT/$name.log" 2>&1 &
    eventually on "$name" systemctl is-active multi-user.target
}

# power_off NAME: a power cut. The link goes first, so that no dying process can notify another machine.
power_off() {
    ip link set "vb-$1" down
    echo 1 >"/sys/fs/cgroup/$1/cgroup.kill"
}

# reboot_machine NAME: an orderly shutdown, and a start.
reboot_machine() {
    on "$1" systemctl --no-block start poweroff.target
    eventually grep -x 'populated 0' "/sys/fs/cgroup/$1/cgroup.events"
    find "/sys/fs/cgroup/$1" -depth -type d -delete
    power_on "$1"
}

# check_package FORMAT SUITE: within `isolated`, runs packaging/checks/guest/FORMAT.sh on a new machine.
check_package() {
    boot "$2" "$2-host" 192.0.2.1
    on "$2" bash -eux "/checks/$1.sh" >"$OUT/check-$2.log" 2>&1 ||
        { tail -n 40 "$OUT/check-$2.log" >&2; die "the check under systemd failed: see $OUT/check-$2.log"; }
}

# make_packages FORMAT: in $OUT, without compression: both main packages in versions 1 and 2.
make_packages() {
    rm -f "$OUT"/*."$1"
    for program in "${CYGNET_BIN:-$TARGET/release/cygnet}" "${CYGNET_FAST_BIN:-$TARGET/fast-tls/release/cygnet}"; do
        for version in 1 2; do
            OUT=$OUT CYGNET_BIN=$program VERSION=$version DPKG_DEB_COMPRESSOR_TYPE=none RPM_PAYLOAD=w.ufdio "$ROOT/scripts/package/$1.sh" >/dev/null
        done
    done
}

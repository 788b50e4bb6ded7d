#!/bin/sh
# Boots the kernels of Debian releases under emulation, and runs the tests that depend on the kernel on each (docs/develop/testing.md).
#
#   scripts/test/kernels.sh [FILTER...]   the tests whose names contain a filter, instead of the usual ones
#   SUITES="bookworm trixie"         the releases; bookworm-backports works too
#   PROFILE=dev                      cargo profile (dev or release)
#   CYGNET_BIN                       a ready program; an optimised one is much quicker under emulation
#
# Needs no root. The guest has no network card, and sees this machine's files read-only.
set -eu
. "$(dirname -- "$0")/../common.sh"
. "$ROOT/scripts/debian.sh"
cd "$ROOT"

profile
WORK=$(realpath -m "$TARGET/kernels")
PASSED="kernels: all tests passed"
NETLINK_TESTS="netfilter:: sockets::flows:: network::kernel::lifetime::"
LAB_TESTS="crashes::aftermath:: spread::silence::a_frozen moves::six:: probes::a_closed_standby"
[ "$(uname -m)" = x86_64 ] || die "the guest runs this machine's programs, and is an x86_64"

# Runs an apt command that knows only the suite in $kernel, and leaves the machine's package lists alone.
private_apt() {
    program=$1
    shift
    "$program" -qq -o "Dir::Etc::SourceList=$kernel/apt/sources.list" -o Dir::Etc::SourceParts=- \
        -o "Dir::State::Lists=$kernel/apt/lists" -o Dir::State::Status=/dev/null -o "Dir::Cache=$kernel/apt" \
        -o "APT::Sandbox::User=$(id -un)" "$@"
}

# Unpacks the suite's current kernel into $kernel.
download() {
    from=$(mirror | head -n 1)
    [ -n "$from" ] || die "apt's sources have no mirror of Debian"
    rm -rf "$kernel"
    mkdir -p "$kernel/apt/lists/partial"
    say "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $from $suite main" >"$kernel/apt/sources.list"
    private_apt apt-get update --error-on=any
    package=$(private_apt apt-cache show --no-all-versions linux-image-amd64 | sed -n 's/^Depends:.*\(linux-image-[^ ,]*\).*/\1/p')
    (cd "$kernel/apt" && private_apt apt-get download "$package")
    dpkg-deb --extract "$kernel"/apt/*.deb "$kernel"
    rm -r "$kernel/apt"
    [ -e "$kernel/lib" ] || ln -s usr/lib "$kernel/lib"
    depmod --basedir "$kernel" "${package#linux-image-}"
    say "${package#linux-image-}" >"$kernel/version"
}

# Builds an initramfs that mounts this machine's root over 9p, and runs $WORK/guest.sh there.
build_initramfs() {
    files=$kernel/initramfs
    rm -rf "$files"
    mkdir -p "$files/host"
    cp "$(command -v busybox)" "$files/busybox"
    say '#!/busybox sh' >"$files/init"
    modprobe --dirname "$kernel" --set-version "$version" --show-depends --all virtio_pci 9pnet_virtio 9p |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
        while read -r module; do
            name=$(basename "$module" .xz)
            # BusyBox cannot load compressed modules.
            xz --decompress --force --stdout "$module" >"$files/$name"
            say "/busybox insmod /$name"
        done >>"$files/init"
    cat >>"$files/init" <<END
/busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
exec /busybox switch_root /host /bin/sh "$WORK/guest.sh" "$kernel"
END
    chmod +x "$files/init"
    (cd "$files" && find . | busybox cpio -o -H newc 2>/dev/null) >"$kernel/initramfs.cpio"
}

# Builds the programs, and copies them without debug information: the guest reads them slowly.
build_programs() {
    mkdir -p "$WORK/bin"
    scripts/test/run.sh quick --programs >"$WORK/build.json"
    for name in cygnet_netlink lab; do
        strip -o "$WORK/bin/$name" "$(sed -n "s|.*\"executable\":\"\([^\"]*/$name-[0-9a-f]*\)\".*|\1|p" "$WORK/build.json")"
    done
    strip -o "$WORK/bin/cygnet-lab" "$TARGET/$folder/cygnet-lab"
    strip -o "$WORK/bin/cygnet" "${CYGNET_BIN:-$TARGET/$folder/cygnet}"
}

# Writes the guest's first process. Its argument is the folder of the kernel.
write_guest() {
    cat >"$WORK/guest.sh" <<END
export PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/dev/shm
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -p /dev/shm
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /run
printf '#!/bin/sh\nexec /sbin/modprobe --dirname "%s" "\$@"\n' "\$1" >/run/modprobe
chmod +x /run/modprobe
echo /run/modprobe >/proc/sys/kernel/modprobe
# nf_conntrack needs the checksum, and the tests set its parameters before any rule has loaded it.
/run/modprobe --all crc32c_generic nf_conntrack
cp -r "$WORK/bin" /dev/shm
cd /dev/shm/bin
export CYGNET_FIGURES=/dev/null
# The kernel gives its first process only 4,096.
ulimit -n 65536
failed=
./cygnet_netlink --test-threads=1 --color=never $1 || failed=1
./lab --test-threads=1 --color=never $2 || failed=1
[ -n "\$failed" ] || echo "$PASSED"
busybox poweroff -f
END
}

# With -icount the guest's clock counts instructions, so the tests' deadlines hold however slow the emulation is.
boot() {
    nice qemu-system-x86_64 -accel tcg -icount shift=0 -cpu max -m 2G -nodefaults -display none -serial stdio -no-reboot \
        -kernel "$kernel/boot/vmlinuz-$version" -initrd "$kernel/initramfs.cpio" \
        -append "console=ttyS0 quiet panic=-1 mitigations=off" \
        -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap </dev/null | tee "$kernel/console.log"
    grep -q "^$PASSED" "$kernel/console.log" && grep -q '^test result: ok. [1-9]' "$kernel/console.log"
}

build_programs
write_guest "${*:-$NETLINK_TESTS}" "${*:-$LAB_TESTS}"
failed=""
for suite in ${SUITES:-bookworm trixie}; do
    kernel=$WORK/$suite
    [ -e "$kernel/version" ] || download
    version=$(cat "$kernel/version")
    say "== $suite: Linux $version"
    build_initramfs
    boot || failed="$failed $suite"
done
[ -z "$failed" ] || die "tests failed, or none ran, on:$failed"

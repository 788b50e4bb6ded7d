#!/bin/sh
# Installs what is missing on Debian 12, and only that. Does nothing, quickly, when all is there.
#
#   scripts/deps.sh [--check] [LEVEL...]     --check names what is missing, exits with 1, and installs nothing
#
#   run        a node needs these to run (no compiler)
#   build      the compiler, OpenSSL's headers and protoc
#   demo       build, the tools for network namespaces, and curl
#   test       demo, and the few programs of `make test`
#   lab        test, and the peers and servers of `make test-lab` and `make test-full`
#   check      build, and the linters of `make check`
#   all        lab and check: the default
#   bench, fast-tls, page, apps, http2, http3, cloud, examples, spread, firewalls, kernels, dashboard, man, deb, rpm, image    for the make targets of these names
#   debian, ansible, qemu, vagrant    for the checks of packages, of the role, of arm64 and of vagrant/
#   peers                             for cluster-tests/bench/peers.sh, which unpacks the peers of another Debian
#   site                              the server and the CA of package-check and image-check
#   server, client                    for the machines of vagrant/
#
# It starts no service: haproxy, databases and others come as Debian packages which would start a daemon (and start it
# again at each boot); policy-rc.d holds them back while they are installed, and the units are disabled afterwards.
set -eu
. "$(dirname -- "$0")/common.sh"

POLICY=/usr/sbin/policy-rc.d
KEPT=$POLICY.kept-by-cygnet
STREAM=/usr/lib/nginx/modules/ngx_stream_module.so

missing=""
compiles=""
want() { # want PACKAGE TEST...: the package is needed unless the test succeeds
    package=$1
    shift
    case "$missing " in *" $package "*) return ;; esac
    "$@" >/dev/null 2>&1 || missing="$missing $package"
}

want_run() {
    want iproute2 have ip
    want nftables have nft
    want procps have sysctl
    want libssl3 test -e "/usr/lib/$(uname -m)-linux-gnu/libssl.so.3"
}

want_build() {
    compiles=1
    want gcc have cc
    want libc6-dev test -e /usr/include/stdio.h
    want pkg-config have pkg-config
    want libssl-dev pkg-config --exists openssl
    want protobuf-compiler have protoc
}

want_demo() {
    want_build
    want_run
    want util-linux have unshare
    want mount have mount
    want curl have curl
}

want_test() {
    want_demo
    want openssl have openssl
    want tmux have tmux
    # A certificate authority for ACME, with its name server.
    want pebble have pebble
    # The name server behind host names of servers.
    want bind9 have named
    want bind9-dnsutils have dig
    # An imported configuration runs beside the original.
    want haproxy have haproxy
    # Runs the shipped filter and action.
    want fail2ban have fail2ban-regex
    # Reads the password files that Cygnet writes.
    want apache2-utils have htpasswd
    # An independent validator for `config schema`.
    want python3-jsonschema test -e /usr/lib/python3/dist-packages/jsonschema
}

want_lab() {
    want_test
    # The real daemons hold the address, and serve beside Cygnet.
    want keepalived have keepalived
    want ucarp have ucarp
    want pen have pen
    # A second certificate authority for ACME: step-ca's code.
    want caddy have caddy
    # The router, and the routing daemon of routed addresses.
    want bird2 have bird
    # Some wrong settings of the chaos test are its rules.
    want iptables have iptables-legacy
    # Pen's own test suite calls it.
    want psmisc have killall
    # The servers of health checks and examples.
    want redis-server have redis-server
    want postgresql sh -c 'ls /usr/lib/postgresql/*/bin/initdb'
    want pgbouncer have pgbouncer
    want mariadb-server have mariadbd
    want galera-4 test -e /usr/lib/galera/libgalera_smm.so
    want python3-grpcio test -e /usr/lib/python3/dist-packages/grpc/__init__.py
    want slapd have slapd
    want mosquitto have mosquitto
    want kamailio have kamailio
    want coturn have turnserver
    want dovecot-imapd have dovecot
    want php-fpm sh -c 'ls /usr/sbin/php-fpm*'
    want uwsgi-plugin-python3 test -e /usr/lib/uwsgi/plugins/python3_plugin.so
    want nginx-light have nginx
    want libnginx-mod-stream test -e "$STREAM"
    # The oracle of the importer, and a client in the scripts that it generates.
    want python3 have python3
    want wget have wget
    want openssh-server have sshd
    # Sets a node's own clock while it runs.
    want libfaketime test -e "/usr/lib/$(uname -m)-linux-gnu/faketime/libfaketimeMT.so.1"
    # Independent clients and observers.
    want nghttp2-client have h2load
    want iperf3 have iperf3
    want tcpdump have tcpdump
    want sslscan have sslscan
    want valgrind have valgrind
    want openssh-client have ssh
    # They judge the unit files and the metrics.
    want systemd have systemd-analyze
    want prometheus have promtool
}

want_check() {
    want_build
    want shellcheck have shellcheck
    want flake8 have flake8
    want mypy have mypy
    want ansible-lint have ansible-lint
    want prometheus have promtool
    # Installs the linter and the type checker of the status page.
    want npm have npm
}

want_bench() {
    want_lab
    want strace have strace
}

want_peers() {
    # The unpacked programs must name their own loader and libraries.
    want patchelf have patchelf
    want debian-archive-keyring test -e /usr/share/keyrings/debian-archive-keyring.gpg
}

want_fast_tls() {
    want_build
    want cmake have cmake
    # The bindings to AWS-LC are made by the build.
    want clang have clang
    want libclang-dev test -n "$(find /usr/lib/llvm-*/lib -name 'libclang.so*' 2>/dev/null)"
}

want_page() {
    want_lab
    want npm have npm
    want chromium have chromium
    want fonts-inter test -d /usr/share/fonts/opentype/inter
    want pngquant have pngquant
}

want_apps() {
    want_demo
    want curl have curl
    want openssl have openssl
    want git have git
    want nginx-light have nginx
    want chromium have chromium
    want python3-venv python3 -c 'import ensurepip'
}

want_browsers() {
    want_demo
    want openssl have openssl
    # The test machine mounts over its folders.
    want nginx-light have nginx
    want chromium have chromium
    want firefox-esr have firefox-esr
    want libnss3-tools have certutil
    want python3-grpcio /usr/bin/python3 -c 'import grpc'
}

want_http3() {
    want_browsers
    want_peers
    want nftables have nft
    want python3-venv /usr/bin/python3 -c 'import ensurepip'
}

want_http2() {
    want_browsers
    want haproxy have haproxy
    want golang-go have go
    want python3-pycurl /usr/bin/python3 -c 'import pycurl'
    # Older versions fail all open streams at a GOAWAY (JDK-8335181).
    want openjdk-17-jdk-headless dpkg --compare-versions "$(javac -version 2>/dev/null | cut -d' ' -f2)" ge 17.0.17
}

want_spread() {
    want_lab
    want frr have vtysh
}

want_firewalls() {
    want_lab
    want ufw have ufw
    want firewalld have firewalld
    want dbus-daemon have dbus-daemon
}

want_kernels() {
    want_test
    want qemu-system-x86 have qemu-system-x86_64
    want busybox-static dpkg-query --listfiles busybox-static
    want kmod have depmod
    want xz-utils have xz
}

want_cloud() {
    want iproute2 have ip
    want python3 have python3
    want awscli have aws
    want hcloud-cli have hcloud
}

want_examples() {
    want_lab
    if have sendmail && ! have postfix; then die "Postfix would replace the mail server of this machine: use a machine for tests"; fi
    want postfix have postfix
    want rabbitmq-server have rabbitmq-server
    want amqp-tools have amqp-declare-queue
    want freeradius have freeradius
    want freeradius-utils have radclient
    want rsyslog have rsyslogd
    want xrdp have xrdp
    want vsftpd have vsftpd
    want redis-sentinel have redis-sentinel
    want patroni have patroni
    want python3-etcd test -e /usr/lib/python3/dist-packages/etcd
    want etcd-server have etcd
    # The state transfer of Galera.
    want rsync have rsync
}

want_debian() {
    want debootstrap have debootstrap
    want util-linux have unshare
    want systemd-container have systemd-nspawn
    want iproute2 have ip
    want curl have curl
}

want_site() {
    want haproxy have haproxy
    want pebble have pebble
    want openssl have openssl
}

want_ansible() {
    want_debian
    want ansible-core have ansible-playbook
    want openssh-client have ssh
}

want_vagrant() {
    want_debian
    want vagrant have vagrant
}

# The units of the packages which were asked for just now: nobody wanted these daemons to run.
units_of() {
    for package in $1; do
        case $package in
            haproxy | keepalived | pen | ucarp | redis-server | postgresql) say "$package.service" ;;
            mariadb-server) say mariadb.service ;;
            caddy | pgbouncer | redis-sentinel | patroni | rsync | prometheus) say "$package.service" ;;
            openssh-server) say ssh.service ;;
            etcd-server) say etcd.service ;;
            bird2) say bird.service ;;
            frr | ufw | firewalld | fail2ban) say "$package.service" ;;
            bind9) say named.service ;;
            dovecot-imapd) say dovecot.service dovecot.socket ;;
            slapd | mosquitto | kamailio | coturn | postfix | rabbitmq-server | freeradius | rsyslog) say "$package.service" ;;
            xrdp) say xrdp.service xrdp-sesman.service ;;
            php-fpm) (cd /lib/systemd/system && ls php*-fpm.service) ;;
            nginx-light) say nginx.service ;;
            nftables) ;; # its unit is disabled as it comes
        esac
    done
}

restore_policy() {
    as_root rm -f "$POLICY"
    if [ -e "$KEPT" ]; then as_root mv "$KEPT" "$POLICY"; fi
}

# Holds every service back. A policy that refuses already (a container's) is left alone.
forbid_starting() {
    if [ -e "$KEPT" ]; then restore_policy; fi # an earlier run was killed
    if [ -x "$POLICY" ]; then
        status=0
        "$POLICY" haproxy start >/dev/null 2>&1 || status=$?
        if [ "$status" -eq 101 ]; then return; fi
        as_root mv "$POLICY" "$KEPT"
    fi
    trap restore_policy EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    printf '#!/bin/sh\nexit 101\n' | as_root tee "$POLICY" >/dev/null
    as_root chmod 0755 "$POLICY"
}

install_missing() {
    have apt-get || die "missing:$missing. This script installs Debian packages; install their like, and try again."
    say "deps: installing:$missing"
    forbid_starting
    # A mirror of something else that is down must not stop us: the install below says if a package is out of reach.
    as_root apt-get update -qq </dev/null || warn "deps: apt-get update had errors, going on"
    log=$(mktemp)
    # shellcheck disable=SC2086 # one word a package
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing </dev/null >"$log" 2>&1 ||
        { tail -n 30 "$log" >&2; rm -f "$log"; die "apt-get install failed: see above"; }
    rm -f "$log"
    if have systemctl; then
        for unit in $(units_of "$missing"); do
            as_root systemctl disable --quiet "$unit" 2>/dev/null || true
        done
    fi
}

# The oldest toolchain that builds us stands in Cargo.toml.
check_rust() {
    needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml")
    found=""
    if have cargo; then found=$(cd "$ROOT" && cargo --version 2>/dev/null | cut -d' ' -f2); fi
    oldest=$(printf '%s\n%s\n' "$needed" "${found:-0}" | sort -V | head -n 1)
    if [ "$oldest" = "$needed" ]; then return; fi
    warn "deps: Rust $needed or newer is needed, ${found:-no cargo} was found."
    warn "  With rustup (Debian 13: apt install rustup; else https://rustup.rs): rustup toolchain install stable"
    warn "  Debian 12's own packages (cargo, rustc 1.63) are too old. Nothing was downloaded for you."
    exit 1
}

only_check=""
if [ "${1:-}" = "--check" ]; then
    only_check=1
    shift
fi
[ $# -gt 0 ] || set -- all
for level; do
    case $level in
        run) want_run ;;
        build) want_build ;;
        demo) want_demo ;;
        test) want_test ;;
        lab) want_lab ;;
        check) want_check ;;
        all) want_lab; want_check ;;
        bench) want_bench ;;
        peers) want_peers ;;
        fast-tls) want_fast_tls ;;
        page) want_page ;;
        apps) want_apps ;;
        http2) want_http2 ;;
        http3) want_http3 ;;
        spread) want_spread ;;
        firewalls) want_firewalls ;;
        kernels) want_kernels ;;
        dashboard) want python3-venv python3 -c 'import ensurepip' ;;
        cloud) want_cloud ;;
        examples) want_examples ;;
        man) want lowdown have lowdown ;;
        deb) want dpkg-dev have dpkg-shlibdeps ;;
        rpm) want rpm have rpmbuild ;;
        image) want umoci have umoci ;;
        debian) want_debian ;;
        site) want_site ;;
        ansible) want_ansible ;;
        qemu) want qemu-user-static have qemu-aarch64-static ;;
        vagrant) want_vagrant ;;
        server) want nginx-light have nginx ;;
        client) want curl have curl ;;
        *) die "unknown level '$level': see the head of this script" ;;
    esac
done

if [ -n "$missing" ] && [ -n "$only_check" ]; then die "missing:$missing"; fi
# Before the packages: a machine that cannot build them needs none.
if [ -n "$compiles" ]; then check_rust; fi
if [ -n "$missing" ]; then install_missing; fi

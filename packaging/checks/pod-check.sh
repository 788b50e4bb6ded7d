#!/bin/sh
# The image and the static pod under a real kubelet and containerd, on two fresh Debian 13 machines, as docs/operate/kubernetes.md describes
# it: they form a pair, and a node that crashes or is removed leaves no address behind. Root.
#   KUBELET: the kubelet, which Debian does not have; by default that of conda-forge    CYGNET_BIN: a ready program
set -eu
. "$(dirname -- "$0")/../../scripts/common.sh"
. "$ROOT/scripts/debian.sh"
. "$ROOT/packaging/checks/machines.sh"
cd "$ROOT"

install_kubelet() {
    prefix=$(realpath -m "$TARGET/kubelet")
    KUBELET=$prefix/conda/bin/kubelet
    if [ -x "$KUBELET" ]; then return; fi
    have micromamba || die "a kubelet is needed: install micromamba, or set KUBELET=/path/to/kubelet"
    micromamba create --yes --quiet --root-prefix "$prefix/mamba" --prefix "$prefix/conda" \
        --override-channels --channel conda-forge --no-deps kubernetes-node=1.34
}

OUT=$TARGET/pod-check
if [ "${1:-}" != isolated ]; then
    [ "$(id -u)" -eq 0 ] || die "root is needed (debootstrap, systemd-nspawn)"
    [ -n "${KUBELET:-}" ] || install_kubelet
    scripts/deps.sh debian image
    host_root trixie
    rm -rf "$OUT"
    OUT=$OUT scripts/package/image.sh >/dev/null
    cp "$KUBELET" packaging/kubernetes/* "$OUT/"
    # The pod's sandbox needs an image that only sleeps.
    umoci init --layout "$OUT/pause"
    umoci new --image "$OUT/pause:localhost/pause:1"
    umoci insert --image "$OUT/pause:localhost/pause:1" "$BASE/usr/bin/busybox" /sleep
    umoci config --image "$OUT/pause:localhost/pause:1" --config.entrypoint /sleep --config.cmd inf
    tar -C "$OUT/pause" -cf "$OUT/pause.tar" .
    isolated packaging/checks/pod-check.sh isolated
    say "pod-check: passed"
    exit
fi

# start_host NAME ADDRESS PRIORITY
start_host() {
    boot "$1" trixie-host "$2" --capability=all --system-call-filter='@keyring bpf' --tmpfs=/var/lib/containerd
    on "$1" sh -eu /checks/kubelet.sh
    on "$1" sh -euc 'ctr --namespace k8s.io images import /packages/cygnet*.oci.tar
        install /packages/cygnet /usr/local/bin/
        install -D -m 0644 /packages/cygnet.yaml /etc/cygnet/cygnet.yaml' >/dev/null
    cat >"/run/machines/$1/root/etc/cygnet/node.toml" <<FILE
name = "$1"
interface = "host0"
priority = $3
[cluster]
name = "kubernetes"
address = "$2:7300"
FILE
}
start_pod() { on "$1" mv /etc/cygnet/cygnet.yaml /etc/kubernetes/manifests/; }
holds() { on "$1" ip address show dev host0 | grep ' 192.0.2.100/'; }
does_not_hold() { ! holds "$1"; }
is_pair() { on cp1 cygnet status --check | grep 'quorum=2/2'; }
is_served() { curl --silent --show-error --fail --max-time 5 http://192.0.2.100:8443/; }

# shellcheck disable=SC2154 # the loop assigns it
trap 'for host in cp1 cp2; do on $host sh -c "journalctl; cat /var/log/pods/*/*/*" >>"$OUT/$host.log" 2>&1 || true; done' EXIT
start_host cp1 192.0.2.1 150
start_host cp2 192.0.2.2 100

say "== two pods form a pair"
join=$(on cp1 cygnet cluster init | grep 'cygnet cluster join')
start_pod cp1
eventually on cp1 cygnet status
on cp2 sh -c "$join" >/dev/null
start_pod cp2
sed 's/{{.*}}/8443/' packaging/checks/cluster.toml.j2 >/run/machines/cp1/root/etc/cygnet/cluster.toml
eventually on cp1 cygnet config apply cluster.toml --yes --wait
eventually is_pair
eventually holds cp1
eventually is_served

say "== a crashed node leaves no address behind, even if no kubelet restarts it"
on cp1 systemctl stop kubelet.service
# shellcheck disable=SC2016 # expanded on the machine
on cp1 sh -c 'kill -KILL $(pgrep --parent "$(pgrep --exact cygnet-init)")'
eventually does_not_hold cp1
eventually holds cp2
eventually is_served
on cp1 systemctl start kubelet.service
eventually is_pair
eventually holds cp1

say "== a changed node file takes effect in the same container"
container() { on cp1 pgrep --exact cygnet-init; }
before=$(container)
sed -i 's/^priority = .*/priority = 160/' /run/machines/cp1/root/etc/cygnet/node.toml
on cp1 cygnet upgrade >/dev/null
eventually is_pair
on cp1 cygnet vip | grep -q ' active .* 160 '
[ "$(container)" = "$before" ] || die "the container was restarted"

say "== without its manifest, the node stops in good order"
on cp1 mv /etc/kubernetes/manifests/cygnet.yaml /etc/cygnet/
eventually does_not_hold cp1
eventually holds cp2
eventually is_served

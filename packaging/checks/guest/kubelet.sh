# Starts containerd and a kubelet without an API server on a machine of packaging/checks/machines.sh. The machine is itself a container, so
# both must do without cgroup controllers and without changing the kernel's settings.
# shellcheck shell=sh

cat >/etc/containerd/config.toml <<'FILE'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
FILE
mkdir -p /etc/kubernetes/manifests
cat >/etc/kubernetes/kubelet.yaml <<'FILE'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /etc/kubernetes/manifests
enableServer: false
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
evictionHard: {nodefs.available: "0%"}
resolvConf: ""
FILE
cat >/etc/systemd/system/kubelet.service <<'FILE'
[Service]
ExecStart=/packages/kubelet --config /etc/kubernetes/kubelet.yaml
FILE
# The kubelet insists on these values, which belong to the kernel of the host: show it ordinary files instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 \
    kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    echo "BindReadOnlyPaths=$file:/proc/sys/${setting%=*}" >>/etc/systemd/system/kubelet.service
done
ln -s console /dev/kmsg
systemctl daemon-reload
systemctl start containerd.service
ctr --namespace k8s.io images import /packages/pause.tar >/dev/null
systemctl start kubelet.service

# The life of a package under systemd, from its installation beside HAProxy and keepalived to its removal. Sourced by deb.sh and rpm.sh,
# which define install_package NAME VERSION, remove_package NAME and installed_packages.
# shellcheck shell=bash

eventually() {
    for _ in $(seq 300); do
        if "$@"; then return; fi
        sleep 0.1
    done
    journalctl --no-pager --unit=cygnet.service
    systemctl --no-pager status cygnet.service
    exit 1
}
main_pid() { systemctl show --property=MainPID --value cygnet.service; }
has_address() { ip -o address show dev host0 | grep -q " $1/32 "; }
is_held() { has_address 192.0.2.100; }
is_another_process() { [ "$(main_pid)" != 0 ] && [ "$(main_pid)" != "$1" ]; }
nothing_runs() { ! grep -q '^cygnet' /proc/[0-9]*/comm; }
has_failed() { systemctl --quiet is-failed cygnet.service; }
journal() { journalctl --quiet --unit=cygnet.service --output=cat "$@"; }
running_package() { if grep -q libssl "/proc/$(main_pid)/maps"; then echo cygnet; else echo cygnet-aws-lc; fi; }

# responds IN [OUT]: a request over the connection that is open as these descriptors gets its response.
responds() {
    printf 'GET / HTTP/1.1\r\nHost: check\r\n\r\n' >&"${2:-$1}"
    timeout 20 grep -q -m 1 -x served <&"$1"
}

# Opens a TLS connection that stays, and keeps a session for tls_session.
connect_with_tls() {
    coproc TLS { exec openssl s_client -quiet -connect 192.0.2.100:443; }
    responds "${TLS[0]}" "${TLS[1]}"
    tls_session | grep ^New
}

# Makes a request that offers the last session, and prints whether the handshake was New or Reused.
tls_session() {
    local offer=()
    if [ -e /root/session ]; then offer=(-sess_in /root/session); fi
    printf 'GET / HTTP/1.0\r\n\r\n' | openssl s_client -ign_eof -connect 192.0.2.100:443 "${offer[@]}" -sess_out /root/session >/root/response
    grep -q -x served /root/response && grep '^New\|^Reused' /root/response
}

# replace_under_load NAME VERSION: installs it while a client makes new TLS connections. None fails, and the open one still works.
replace_under_load() {
    rm -f /root/installed
    (
        set +x
        until [ -e /root/installed ]; do
            curl --silent --show-error --fail --insecure --max-time 20 --rate 20/s --fail-early \
                --header 'Connection: close' 'https://192.0.2.100/[1-20]' >/dev/null
        done
    ) &
    local client=$!
    install_package "$1" "$2"
    touch /root/installed
    wait "$client"
    responds "${TLS[0]}" "${TLS[1]}"
}

# The processes of HAProxy and keepalived, and all that keepalived has logged about its address.
neighbours() {
    pgrep 'haproxy|keepalived'
    journalctl --quiet --unit=keepalived.service | grep -c 'Entering .* STATE'
    has_address 192.0.2.50 && echo held
}

: HAProxy and keepalived run before Cygnet is installed, and HAProxy is its server later
cat >/etc/haproxy/haproxy.cfg <<'FILE'
frontend old
    mode http
    bind :8080
    timeout client 1h
    http-request return status 200 content-type text/plain string "served\n"
FILE
cat >/etc/keepalived/keepalived.conf <<'FILE'
vrrp_instance old {
    interface host0
    virtual_router_id 50
    virtual_ipaddress {
        192.0.2.50
    }
}
FILE
systemctl start haproxy.service keepalived.service
eventually has_address 192.0.2.50
exec 4<>/dev/tcp/192.0.2.50/8080
responds 4
undisturbed=$(neighbours)

: the installation starts and enables nothing
install_package cygnet 1
nothing_runs
test "$(systemctl is-enabled cygnet.service)" = disabled
test "$(neighbours)" = "$undisturbed"
responds 4

: the shells find their completions
bash -c '. /usr/share/bash-completion/bash_completion; _completion_loader cygnet; complete -p cygnet' | grep -e '-F _cygnet'
zsh -n /usr/share/zsh/*/_cygnet
test -s /usr/share/fish/vendor_completions.d/cygnet.fish

: editors find the schemas
cygnet config schema | cmp - /usr/share/cygnet/cluster.schema.json
cygnet config schema node | cmp - /usr/share/cygnet/node.schema.json

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=check -keyout /etc/cygnet/check.pem -out /etc/cygnet/check.pem
chown cygnet /etc/cygnet/check.pem
cat >/etc/cygnet.toml <<'FILE'
[[vip]]
name = "www"
address = "192.0.2.100"
protocol = "vrrp3"
id = 51
mode = "hold"
[[service]]
name = "web"
listen = ["192.0.2.100:80"]
log = "/var/log/cygnet/web.log"
server = [{ name = "s1", address = "192.0.2.1:8080" }]
[[service]]
name = "tls"
listen = ["192.0.2.100:443"]
tls = { certificate = "/etc/cygnet/check.pem" }
server = [{ name = "s1", address = "192.0.2.1:8080" }]
FILE

: without a file the unit waits for a person, and the journal has the reason under its priority
test -e /etc/cygnet/node.toml.example
systemctl start cygnet.service || true
eventually has_failed
test "$(systemctl show --property=ExecMainStatus --property=NRestarts cygnet.service | sort | paste -sd' ')" = "ExecMainStatus=78 NRestarts=0"
journal --priority=err | grep 'node.toml.example'

cat >/etc/cygnet/node.toml <<'FILE'
name = "lb1"
interface = "host0"
[cluster]
name = "check"
address = "192.0.2.1:7300"
FILE

: the node starts, and takes the address
cygnet cluster init
systemctl enable --now cygnet.service
cygnet config apply /etc/cygnet.toml --yes
eventually is_held
cygnet status

: the settings of the kernel count, and no information is a warning
test "$(sysctl --values net.ipv4.tcp_tw_reuse)" = 1
journal --priority=info | grep 'has started'
if journal --priority=warning | grep 'has started'; then exit 1; fi

: a package of the next version takes over from the program that runs, and the client that is there is served
before=$(main_pid)
exec 3<>/dev/tcp/192.0.2.100/80
connect_with_tls
replace_under_load cygnet 2
is_another_process "$before"
tls_session | grep ^Reused
is_held
test "$(cat "/proc/$(main_pid)/comm")" = cygnet
grep -qx cygnet-guard /proc/[0-9]*/comm

: needrestart wants a restart for the process before, and gets none
needrestart -b -l | grep -x 'NEEDRESTART-SVC: cygnet.service'
before=$(main_pid)
/etc/needrestart/restart.d/cygnet.service
test "$(main_pid)" = "$before"

: a library that was replaced is taken without losing the connection, but the reload fails for an edited cluster file, which no node reads
library=$(awk '/libssl/ { print $6; exit }' "/proc/$before/maps")
cp "$library" "$library.new"
mv "$library.new" "$library"
sed 's/^name = "web"/&\nsticky = "5m"/' /etc/cygnet.toml >/etc/cygnet/cluster.toml
if /etc/needrestart/restart.d/cygnet.service; then exit 1; fi
is_another_process "$before"
responds 3
warns_of_file() { journal --priority=warning | grep '/etc/cygnet differs'; }
eventually warns_of_file
cp /etc/cygnet.toml /etc/cygnet/cluster.toml

: logrotate accepts its file, and the node goes on in a new log
curl --silent --fail http://192.0.2.100/
eventually test -s /var/log/cygnet/web.log
logrotate --force /etc/logrotate.d/cygnet
test -s /var/log/cygnet/web.log.1
logs_again() { curl --silent --fail http://192.0.2.100/ && test -s /var/log/cygnet/web.log; }
eventually logs_again

: the package with the other TLS library takes over, in both directions: a session of the other library means one full handshake
install_package cygnet-pen 2
echo '# edited' >>/etc/logrotate.d/cygnet
for package in cygnet-aws-lc cygnet; do
    replace_under_load "$package" 2
    test "$(installed_packages)" = "$package cygnet-pen"
    test "$(running_package)" = "$package"
    systemctl is-enabled cygnet.service
    grep -x '# edited' /etc/logrotate.d/cygnet
    tls_session | grep ^New
    tls_session | grep ^Reused
done

: the earlier processes end with their connections
kill "$TLS_PID"
exec 3>&-
runs_once() { [ "$(pgrep --count --exact cygnet)" = 1 ]; }
eventually runs_once

: a killed node is started again
before=$(main_pid)
kill -KILL "$before"
eventually is_another_process "$before"
eventually is_held

: a stopped one leaves nothing
systemctl stop cygnet.service
eventually nothing_runs
if is_held; then exit 1; fi

: pen serves as a unit, too
mkdir -p /etc/pen
echo 'OPTIONS=-u pen 8000 192.0.2.1:80' >/etc/pen/check.options
echo 'blacklist 7' >/etc/pen/check.cfg
systemctl start pen@check.service
test "$(penctl /run/pen/check.ctl blacklist)" = 7
systemctl stop pen@check.service

: removal stops the node and keeps its files
systemctl start cygnet.service
eventually is_held
remove_package cygnet-pen
remove_package cygnet
eventually nothing_runs
if is_held; then exit 1; fi
test ! -e /usr/bin/cygnet
test -e /etc/cygnet/node.toml

: HAProxy and keepalived have noticed none of this
test "$(neighbours)" = "$undisturbed"
responds 4

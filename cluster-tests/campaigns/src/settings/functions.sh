# shellcheck shell=sh
# The functions for the scripts in table.toml. Each change that they make is undone by `repair`.
#
#   HOST         the host on which the script runs
#   PORT         the port of a proxied service
#   KERNEL_PORT  the port of a service that the kernel forwards
#   UPLINK       the destination of the nodes' route to the clients
VIP=192.0.2.100
VIP6=2001:db8::100
GATEWAY=192.0.2.10
CLIENTS=10.128.0.0/14
CLIENTS6=2001:db8:c::/64
export VIP VIP6 GATEWAY CLIENTS CLIENTS6
cd /run/lab || exit

# undo LINE: adds a command to the repair.
undo() { printf '%s\n' "$*" >>"undo.$HOST"; }

repair() {
    [ -e "undo.$HOST" ] || return 0
    lines=$(tac "undo.$HOST")
    rm "undo.$HOST"
    eval "$lines"
}

# on HOST COMMAND...
on() {
    there=$1
    shift
    nsenter --net="/run/netns/$there" -- "$@"
}

# switch COMMAND...: a node's port is named NODE.INTERFACE there.
switch() { nsenter --net=/proc/1/ns/net -- "$@"; }

# chain FAMILY TYPE RULE...: adds a base chain to the nftables table `site`.
chain() {
    family=$1 type=$2
    shift 2
    name=$(echo "$type" | cut -d ' ' -f 1,3 | tr ' ' _)
    printf '%s\n' "table $family site {" "chain $name {" "type $type" "$@" '}' '}' | nft -f -
    undo "nft 'add table $family site; delete table $family site'"
}

# firewall RULE...: drops all packets from the clients' network, except those that the cluster needs and these.
firewall() {
    chain inet 'filter hook input priority filter; policy drop' \
        'ct state established,related accept' 'ct state invalid drop' 'iifname != eth0 accept' \
        'meta l4proto { icmp, ipv6-icmp, vrrp } accept' "$@"
}

# xtables PROGRAM CHAIN RULE...: appends a rule with iptables or one of its kin.
xtables() {
    program=$1
    shift
    "$program" -w -A "$@"
    case $program in
        iptables | ip6tables) undo "nft list tables | grep -E ' (filter|nat|raw|mangle)$' | sed 's/^/delete /' | nft -f -" ;;
        *) undo "$program -w -D $*" ;;
    esac
}

# kernel NAME VALUE: sets a sysctl.
kernel() {
    undo "sysctl -qw '$1=$(sysctl -n "$1")'"
    sysctl -qw "$1=$2"
}

# background COMMAND...: runs until the repair, and for two minutes at most.
background() {
    timeout 120 "$@" </dev/null >>"logs/background.log" 2>&1 &
    undo "kill $! 2>/dev/null || true"
}

# issue NAME [OPTION...]: replaces the site's certificate by one from the lab's authority.
issue() {
    subject=$1
    shift
    openssl req -x509 -config /dev/null -key site.crt.key -CA authority.crt -CAkey authority.key -days 90 \
        -subj "/CN=$subject" -addext "subjectAltName=DNS:$subject" "$@" -out site.new
    mv site.new site.crt
    # HAProxy reads its files only at a reload.
    for file in haproxy-*.pid; do
        [ ! -e "$file" ] || kill -USR2 "$(cat "$file")"
    done
}

create_authority() {
    for key in authority.key site.crt.key; do
        openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:prime256v1 -out $key
    done
    openssl req -x509 -key authority.key -subj /CN=authority -days 90 -out authority.crt
}

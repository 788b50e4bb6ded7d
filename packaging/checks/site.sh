# The site of docs/start/as-a-service.md on the machines lb1 and lb2, with its server, a CA and a client on their bridge.
# Sourced, after machines.sh; all functions run within `isolated`.
# shellcheck shell=sh disable=SC2034 # used by those that source it

# The node's user must be able to read the files that are written from here.
umask 022
SITE=www.example.org
FIRST=192.0.2.1
VIP=192.0.2.100
CA=192.0.2.254
# The configuration of lb1, as seen from here.
ETC=/run/machines/lb1/root/etc/cygnet

# by_guide NAME COMMAND [ARGUMENT...]: runs a command in that machine's /packages, and fails unless the guide has it.
by_guide() {
    (cd "$ROOT/docs/start" && grep -qF -- "# $2" install.md as-a-service.md to-a-pair.md) || die "the guide does not have: $2"
    host=$1
    shift
    say "$host# $*"
    on "$host" env --chdir=/packages DEBIAN_FRONTEND=noninteractive sh -c "$*"
}

start_server() {
    ip address add 192.0.2.11/24 dev br0
    cat >/run/server.cfg <<'FILE'
frontend server
    mode http
    bind 192.0.2.11:3000
    timeout client 1h
    http-request return status 200 content-type text/plain string "served\n"
FILE
    haproxy -n 100 -f /run/server.cfg >"$OUT/server.log" 2>&1 &
}

# Starts Pebble, with a name server in which all names point at lb1.
start_ca() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -addext "subjectAltName=IP:$CA" \
        -keyout /run/pebble.key -out /run/pebble.crt 2>/dev/null
    cat >/run/pebble.json <<FILE
{"pebble": {"listenAddress": "$CA:14000", "managementListenAddress": "$CA:15000", "httpPort": 80, "tlsPort": 443,
            "certificate": "/run/pebble.crt", "privateKey": "/run/pebble.key"}}
FILE
    pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= "-defaultIPv4=$FIRST" >"$OUT/names.log" 2>&1 &
    PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -dnsserver 127.0.0.1:8053 -config /run/pebble.json >"$OUT/pebble.log" 2>&1 &
    eventually curl --fail --noproxy '*' --cacert /run/pebble.crt --output /run/root.crt "https://$CA:15000/roots/0"
}

# Writes the guide's file on lb1, and a second one that replaces Let's Encrypt with Pebble.
write_site() {
    mkdir -p "$ETC/conf.d"
    awk '/^```/ && inside { exit } inside; /^```toml/ { inside = 1 }' "$ROOT/docs/start/as-a-service.md" >"$ETC/site.toml"
    printf '[[acme]]\ndirectory = "https://%s:14000/dir"\ntls.authorities = "pebble.crt"\n' "$CA" >"$ETC/conf.d/acme.toml"
    for host in lb1 lb2; do install -D -m 0644 /run/pebble.crt "/run/machines/$host/root/etc/cygnet/pebble.crt"; done
}

# write_service PORT: adds a file with a TCP service on that port of lb1.
write_service() {
    printf '[[service]]\nname = "extra"\nlisten = ["0.0.0.0:%s"]\nservers = ["192.0.2.11:3000"]\n' "$1" >"$ETC/extra.toml"
}
service_responds() { curl --silent --show-error --noproxy '*' --max-time 20 "http://$1/" | grep -qx served; }

# request ADDRESS PATH [OPTION...]: requests a page of the site at that address, and verifies its certificate.
request() {
    address=$1 path=$2
    shift 2
    curl --silent --show-error --fail --noproxy '*' --max-time 20 --cacert /run/root.crt --resolve "$SITE:443:$address" "$@" \
        "https://$SITE$path"
}
is_served() { request "$1" / | grep -qx served; }

# start_client: sends requests to lb1's own address until `stop_client`, each on a new connection.
start_client() {
    rm -f /run/stop-client /run/responses
    until [ -e /run/stop-client ]; do
        request "$FIRST" '/[1-25]' --http1.1 --header 'Connection: close' --rate 25/s --fail-early || exit
    done >/run/responses &
    client=$!
    eventually test -s /run/responses
}
stop_client() {
    touch /run/stop-client
    wait "$client" || die "a request has failed"
    say "$(grep -cx served /run/responses) requests, and none has failed"
}

# Clients trust only Pebble, so with one certificate in its log they have all seen the same one.
assert_one_order() {
    for event in 'accounts in memory' 'orders in the db' 'Issued certificate serial'; do
        count=$(grep -c "$event" "$OUT/pebble.log") || true
        [ "$count" = 1 ] || die "'$event' is $count times in $OUT/pebble.log"
    done
}

# Appends each machine's journal to its log.
save_journals() {
    for host in lb1 lb2; do
        journalctl --root="/run/machines/$host/root" >>"$OUT/$host.log" 2>&1 || true
    done
}

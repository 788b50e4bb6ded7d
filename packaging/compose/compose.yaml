# Cygnet on one machine. It serves the *.toml files in the host's /etc/cygnet (docs/start/as-a-service.md).
name: cygnet

services:
  cygnet:
    image: localhost/cygnet:0.6.0
    restart: unless-stopped
    stop_grace_period: 45s
    # The node sees its clients' real addresses, and can hold a virtual address later.
    network_mode: host
    volumes:
      # Mount the directory: a mounted file keeps its old content when an editor replaces it.
      - /etc/cygnet:/etc/cygnet
      # Certificates, the ACME account and the history.
      - state:/var/lib/cygnet
      # Only for access logs in files:
      # - /var/log/cygnet:/var/log/cygnet
    read_only: true
    tmpfs: [/run/cygnet]
    security_opt: ["no-new-privileges:true"]
    cap_drop: [ALL]
    # A single proxy needs only the first. With the others it can grow into a pair without a restart.
    cap_add: [NET_BIND_SERVICE, NET_ADMIN, NET_RAW, SYS_NICE]

volumes:
  state:

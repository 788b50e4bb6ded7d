# Alerts for Prometheus. `severity: page` needs somebody now. The job is called `cygnet`, as in docs/operate/monitoring.md.
groups:
  - name: cygnet
    rules:
      # Several clusters may have addresses of the same name, and only cygnet_build_info names the cluster.
      - record: instance:cygnet_build_info:max
        expr: max by (instance, cluster) (cygnet_build_info)
      - record: cluster_vip:cygnet_vip_active:sum
        expr: sum by (cluster, vip) (cygnet_vip_active * on (instance) group_left (cluster) instance:cygnet_build_info:max)
      - alert: CygnetNobodyHoldsTheAddress
        # A node without [[vip]] has no such series, so only one that has gone counts, or the silence of all nodes.
        expr: >
          cluster_vip:cygnet_vip_active:sum == 0
          or absent(cygnet_vip_active) and on () (last_over_time(cygnet_vip_active[1d]) or absent(cygnet_build_info))
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "No node holds the virtual address {{ $labels.vip }}: clients reach nobody"
          description: "Run `cygnet status` on each node."
      - alert: CygnetTwoHoldTheAddress
        expr: cluster_vip:cygnet_vip_active:sum > 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} nodes hold the virtual address {{ $labels.vip }}"
          description: "They do not hear each other. Run `cygnet vip` on each node."
      - alert: CygnetClusterIsSilent
        expr: max by (cluster) (last_over_time(cygnet_build_info[1h])) unless max by (cluster) (cygnet_build_info)
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "No node of the cluster {{ $labels.cluster }} can be scraped"
          description: "Check `systemctl status cygnet` on each node."
      - alert: CygnetCondition
        expr: >
          max by (cluster, kind, subject) (
            cygnet_condition{kind=~"two-primaries|deposed-primary|queue-full|cannot-connect|failing-hook"}
            * on (instance) group_left (cluster) instance:cygnet_build_info:max)
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.kind }}"
          description: "`cygnet status` names the cause and the remedy."
      - alert: CygnetServiceIsDown
        # Only a node that holds an address counts: another one may see less.
        expr: cygnet_verdict == 2 and on (instance) (sum by (instance) (cygnet_vip_active) > 0)
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Clients of {{ $labels.instance }} are not served"
          description: "`cygnet status` there names the service and the remedy."
      - alert: CygnetNotRedundant
        expr: >
          max by (cluster) (cygnet_verdict * on (instance) group_left (cluster) instance:cygnet_build_info:max) >= 1
          or up{job="cygnet"} == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Clients are served, but a node, a server or something else is missing"
          description: "`cygnet status` names it."
      - alert: CygnetCertificateEnds
        # An ACME certificate may last less than two weeks in all; its failed renewal makes the cluster degraded.
        expr: cygnet_certificate_expiry_timestamp_seconds{file!~"acme:.*"} - time() < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "A certificate of service {{ $labels.service }} ends in {{ $value | humanizeDuration }}"
          description: "{{ $labels.file }} on {{ $labels.instance }}"
      - alert: CygnetKernelTableFillsUp
        expr: cygnet_kernel_table_entries / cygnet_kernel_table_max > 0.8
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The kernel's connection table on {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "When it is full, no new connection gets in. Raise net.netfilter.nf_conntrack_max."

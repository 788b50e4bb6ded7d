# promtool test rules cygnet.test.yml
rule_files: [cygnet.rules.yml]
evaluation_interval: 10s
tests:
  - name: one holder, and all is well
    interval: 10s
    input_series:
      - { series: 'cygnet_build_info{cluster="demo", instance="lb1"}', values: '1x60' }
      - { series: 'cygnet_build_info{cluster="demo", instance="lb2"}', values: '1x60' }
      - { series: 'cygnet_vip_active{vip="www", instance="lb1"}', values: '1x60' }
      - { series: 'cygnet_vip_active{vip="www", instance="lb2"}', values: '0x60' }
      - { series: 'cygnet_verdict{instance="lb1"}', values: '0x60' }
      # The standby reaches no server, and nobody is woken for that.
      - { series: 'cygnet_verdict{instance="lb2"}', values: '2x12 0x48' }
      - { series: 'up{job="cygnet", instance="lb1"}', values: '1x60' }
    alert_rule_test:
      - { eval_time: 2m, alertname: CygnetNobodyHoldsTheAddress, exp_alerts: [] }
      - { eval_time: 2m, alertname: CygnetTwoHoldTheAddress, exp_alerts: [] }
      - { eval_time: 2m, alertname: CygnetServiceIsDown, exp_alerts: [] }
      - { eval_time: 9m, alertname: CygnetNotRedundant, exp_alerts: [] }
  - name: a node without virtual addresses
    interval: 10s
    input_series:
      - { series: 'cygnet_build_info{cluster="demo", instance="lb1"}', values: '1x60' }
    alert_rule_test:
      - { eval_time: 2m, alertname: CygnetNobodyHoldsTheAddress, exp_alerts: [] }
  - name: nobody holds it, then two do
    interval: 10s
    input_series:
      - { series: 'cygnet_build_info{cluster="demo", instance="lb1"}', values: '1x60' }
      - { series: 'cygnet_build_info{cluster="demo", instance="lb2"}', values: '1x60' }
      - { series: 'cygnet_vip_active{vip="www", instance="lb1"}', values: '0x6 1x30' }
      - { series: 'cygnet_vip_active{vip="www", instance="lb2"}', values: '0x6 1x30' }
    alert_rule_test:
      - eval_time: 30s
        alertname: CygnetNobodyHoldsTheAddress
        exp_alerts:
          - exp_labels: { severity: page, cluster: demo, vip: www }
            exp_annotations:
              summary: "No node holds the virtual address www: clients reach nobody"
              description: "Run `cygnet status` on each node."
      - eval_time: 3m
        alertname: CygnetTwoHoldTheAddress
        exp_alerts:
          - exp_labels: { severity: page, cluster: demo, vip: www }
            exp_annotations:
              summary: "2 nodes hold the virtual address www"
              description: "They do not hear each other. Run `cygnet vip` on each node."
  - name: a certificate ends, and the holder serves nobody
    interval: 10s
    input_series:
      - { series: 'cygnet_vip_active{vip="www", instance="lb1"}', values: '1x60' }
      - { series: 'cygnet_verdict{instance="lb1"}', values: '2x60' }
      - { series: 'cygnet_certificate_expiry_timestamp_seconds{service="web", file="a.pem", instance="lb1"}', values: '86460x60' }
    alert_rule_test:
      - eval_time: 1m
        alertname: CygnetServiceIsDown
        exp_alerts:
          - exp_labels: { severity: page, instance: lb1 }
            exp_annotations:
              summary: "Clients of lb1 are not served"
              description: "`cygnet status` there names the service and the remedy."
      - eval_time: 1m
        alertname: CygnetCertificateEnds
        exp_alerts:
          - exp_labels: { severity: ticket, service: web, file: a.pem, instance: lb1 }
            exp_annotations:
              summary: "A certificate of service web ends in 1d 0h 0m 0s"
              description: "a.pem on lb1"
  - name: two clusters with an address of the same name; one loses its holder, and then its last node
    interval: 10s
    input_series:
      - { series: 'cygnet_build_info{cluster="east", instance="e1"}', values: '1x60' }
      - { series: 'cygnet_build_info{cluster="west", instance="w1"}', values: '1x24 stale' }
      - { series: 'cygnet_vip_active{vip="www", instance="e1"}', values: '1x60' }
      - { series: 'cygnet_vip_active{vip="www", instance="w1"}', values: '1x12 0x11 stale' }
      - { series: 'cygnet_condition{kind="two-primaries", subject="service db", severity="alert", instance="e1"}', values: '1x60' }
    alert_rule_test:
      - { eval_time: 2m, alertname: CygnetTwoHoldTheAddress, exp_alerts: [] }
      - { eval_time: 2m, alertname: CygnetClusterIsSilent, exp_alerts: [] }
      - eval_time: 2m
        alertname: CygnetCondition
        exp_alerts:
          - exp_labels: { severity: page, cluster: east, kind: two-primaries, subject: service db }
            exp_annotations:
              summary: "service db: two-primaries"
              description: "`cygnet status` names the cause and the remedy."
      - eval_time: 3m
        alertname: CygnetNobodyHoldsTheAddress
        exp_alerts:
          - exp_labels: { severity: page, cluster: west, vip: www }
            exp_annotations:
              summary: "No node holds the virtual address www: clients reach nobody"
              description: "Run `cygnet status` on each node."
      - eval_time: 6m
        alertname: CygnetClusterIsSilent
        exp_alerts:
          - exp_labels: { severity: page, cluster: west }
            exp_annotations:
              summary: "No node of the cluster west can be scraped"
              description: "Check `systemctl status cygnet` on each node."

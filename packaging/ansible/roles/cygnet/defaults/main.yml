---
# meta/argument_specs.yml describes the variables.
cygnet_hosts: "{{ groups['cygnet'] }}"
cygnet_cluster_name: cygnet
cygnet_node_name: "{{ inventory_hostname }}"
cygnet_interface: "{{ ansible_facts['default_ipv4']['interface'] }}"
cygnet_address: "{{ ansible_facts['default_ipv4']['address'] }}:7300"
cygnet_priority: 100
cygnet_witness: false
cygnet_node_template: node.toml.j2
cygnet_state_dir: /var/lib/cygnet
cygnet_cluster_template: ""
cygnet_package_file: ""
cygnet_package_name: cygnet

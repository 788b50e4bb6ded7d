---
# No node reads this copy, but each warns if it differs from the running configuration.
- name: Write the cluster file
  ansible.builtin.template:
    src: "{{ cygnet_cluster_template }}"
    dest: /etc/cygnet/cluster.toml
    group: cygnet
    mode: "0640"
    validate: cygnet config check %s

# One host sends it to all nodes, and the template wins over changes by hand. Status 3 means that it differs.
- name: Compare it with the running configuration
  ansible.builtin.command:
    cmd: cygnet config diff /etc/cygnet/cluster.toml --overwrite
  register: cygnet_difference
  when: inventory_hostname == ansible_play_batch[0] and (cygnet_identity.stat.exists or not ansible_check_mode)
  failed_when: cygnet_difference.rc not in [0, 3]
  changed_when: cygnet_difference.rc == 3
  check_mode: false

# Status 5 means that there is no quorum, as while new nodes start.
- name: Apply the cluster file
  ansible.builtin.command:
    cmd: cygnet config apply /etc/cygnet/cluster.toml --overwrite --yes --wait --comment Ansible
  register: cygnet_applied
  when: cygnet_difference.rc | default(0) == 3
  until: cygnet_applied.rc | default(0) != 5
  retries: 10
  delay: 2
  changed_when: true

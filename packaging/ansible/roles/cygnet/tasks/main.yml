---
- name: Check the inventory
  ansible.builtin.assert:
    that: inventory_hostname in cygnet_hosts
    fail_msg: "{{ inventory_hostname }} is not in cygnet_hosts, which must list all hosts of the cluster"
    quiet: true

- name: Look for the state of a standalone node, and for that of a member
  ansible.builtin.stat:
    path: "{{ item }}/identity.json"
    get_checksum: false
  loop: [/var/lib/cygnet/node, "{{ cygnet_state_dir }}"]
  register: cygnet_states

# The role would take such a host for a new one, and its node file would cut it off from its certificates.
- name: Check that the host did not begin as a standalone node
  ansible.builtin.assert:
    that: not cygnet_states.results[0].stat.exists or cygnet_states.results[1].stat.exists
    fail_msg: >-
      this host has its state in /var/lib/cygnet/node; after `cygnet cluster grow`, set its cygnet_state_dir to that directory,
      and use its /etc/cygnet/node.toml as its cygnet_node_template
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: package.yml
  # After any installation, Ubuntu's needrestart would restart other services with outdated libraries, such as HAProxy.
  environment:
    NEEDRESTART_SUSPEND: "1"

- name: Look for the program
  ansible.builtin.stat:
    path: /usr/bin/cygnet
    get_checksum: false
  register: cygnet_program

# In check mode a new host has no program, so there is nothing more to compare.
- name: Set up the node
  when: cygnet_program.stat.exists or not ansible_check_mode
  block:
    - name: Write the node file, and bring a running node up to date
      ansible.builtin.import_tasks: node.yml

    - name: Make the node a running member
      ansible.builtin.import_tasks: member.yml

    - name: Apply the cluster file
      ansible.builtin.import_tasks: configuration.yml
      when: cygnet_cluster_template | length > 0

---
- name: Look for the node's identity
  ansible.builtin.stat:
    path: "{{ cygnet_state_dir }}/identity.json"
    get_checksum: false
  register: cygnet_identity

- name: Start the nodes that are members
  ansible.builtin.import_tasks: start.yml
  when: cygnet_identity.stat.exists

- name: Add the other nodes
  ansible.builtin.include_tasks: join.yml
  when: not cygnet_identity.stat.exists and not ansible_check_mode

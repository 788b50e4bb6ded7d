---
- name: Enable and start the node
  ansible.builtin.systemd:
    name: cygnet.service
    enabled: true
    state: started

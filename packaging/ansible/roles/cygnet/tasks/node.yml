---
- name: Write the node file
  ansible.builtin.template:
    src: "{{ cygnet_node_template }}"
    dest: /etc/cygnet/node.toml
    group: cygnet
    mode: "0640"
    validate: cygnet config check %s
  register: cygnet_node_file

# A mark instead of a handler: a change that the node has refused must not look finished in the next run.
# systemd removes the mark with its directory when the node stops.
- name: Compare the running process with the program and the node file
  ansible.builtin.shell:
    cmd: |
      set -eu
      pid=$(systemctl show --property=MainPID --value cygnet.service)
      [ "$pid" != 0 ] || exit 0
      {{ 'touch' if cygnet_node_file.changed and not ansible_check_mode else ':' }} /run/cygnet/node-file-changed
      [ ! -e /run/cygnet/node-file-changed ] || echo the node file
      [ "/proc/$pid/exe" -ef /usr/bin/cygnet ] || echo the program
  register: cygnet_outdated
  changed_when: false
  check_mode: false

- name: Let a new process take over, without losing a connection
  ansible.builtin.shell:
    cmd: cygnet upgrade && rm -f /run/cygnet/node-file-changed
  throttle: 1
  when: cygnet_outdated.stdout | length > 0
  changed_when: true

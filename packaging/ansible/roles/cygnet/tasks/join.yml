---
# All hosts are queried, also with --limit, and all must respond: a second cluster would compete for the same addresses.
- name: Look for members on all hosts
  ansible.builtin.stat:
    path: "{{ hostvars[item].cygnet_state_dir | default(cygnet_state_dir) }}/identity.json"
    get_checksum: false
  delegate_to: "{{ item }}"
  loop: "{{ cygnet_hosts }}"
  register: cygnet_identities

- name: List the members
  ansible.builtin.set_fact:
    cygnet_members: "{{ cygnet_identities.results | selectattr('stat.exists') | map(attribute='item') | list }}"

# A witness can neither create a cluster nor admit a node.
- name: Choose the node that admits the others
  ansible.builtin.set_fact:
    cygnet_sponsor: >-
      {%- for host in cygnet_members or ansible_play_batch if not hostvars[host].cygnet_witness | default(false) | bool -%}
      {{ host if loop.first else '' }}
      {%- endfor -%}

- name: Check that there is such a node
  ansible.builtin.assert:
    that: cygnet_sponsor | length > 0
    fail_msg: a witness can neither create a cluster nor admit a node; see docs/pair/recovery.md if all other nodes are lost
    quiet: true

- name: Create the cluster
  when: inventory_hostname == cygnet_sponsor
  block:
    # The token that this prints is not used: each node gets its own below.
    - name: Become the first member
      ansible.builtin.command:
        cmd: cygnet cluster init --ttl 1s
      changed_when: true

    - name: Start the first member
      ansible.builtin.import_tasks: start.yml

- name: Join the cluster
  when: inventory_hostname != cygnet_sponsor
  block:
    # The results have a secret, so failures are reported by the task after these two.
    - name: Create a token
      ansible.builtin.command:
        cmd: cygnet token create --ttl 10m --output json {{ '--witness' if cygnet_witness | bool else '' }}
      delegate_to: "{{ cygnet_sponsor }}"
      register: cygnet_token
      until: cygnet_token.rc == 0
      retries: 3
      delay: 2
      changed_when: true
      ignore_errors: true
      no_log: true

    - name: Become a member
      vars:
        cygnet_invitation: "{{ cygnet_token.stdout | from_json }}"
      ansible.builtin.command:
        argv: [cygnet, cluster, join, "{{ cygnet_invitation.address }}", --token, "{{ cygnet_invitation.token }}"]
      throttle: 1
      register: cygnet_joined
      when: cygnet_token is succeeded
      changed_when: true
      ignore_errors: true
      no_log: true

    - name: Report why the node could not join
      ansible.builtin.fail:
        msg: "{{ cygnet_joined.stderr if cygnet_token.rc == 0 else cygnet_token.stdout ~ cygnet_token.stderr }}"
      when: cygnet_token is failed or cygnet_joined is failed

    - name: Start the new member
      ansible.builtin.import_tasks: start.yml

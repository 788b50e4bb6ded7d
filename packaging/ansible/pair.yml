---
- name: Make a pair of load balancers
  hosts: cygnet
  become: "{{ ansible_user | default('') != 'root' }}"
  roles:
    - cygnet

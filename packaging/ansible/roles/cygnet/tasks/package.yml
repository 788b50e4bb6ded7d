---
# A package takes over from the running program, so the hosts take turns.
- name: Install from the host's repositories
  ansible.builtin.package:
    name: "{{ cygnet_package_name }}"
    state: present
  throttle: 1
  when: cygnet_package_file | length == 0

- name: Install from a file
  when: cygnet_package_file | length > 0
  vars:
    cygnet_package_copy: /var/cache/cygnet-package{{ cygnet_package_file | splitext | last }}
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ cygnet_package_file }}"
        dest: "{{ cygnet_package_copy }}"
        mode: "0644"
      register: cygnet_copied

    - name: Install the Debian package
      ansible.builtin.apt:
        deb: "{{ cygnet_package_copy }}"
      throttle: 1
      when:
        - cygnet_package_file.endswith('.deb')
        - not (ansible_check_mode and cygnet_copied is changed)

    - name: Install the RPM package
      ansible.builtin.dnf:
        name: "{{ cygnet_package_copy }}"
        allowerasing: true
        disable_gpg_check: true
      throttle: 1
      when:
        - not cygnet_package_file.endswith('.deb')
        - not (ansible_check_mode and cygnet_copied is changed)

---
galaxy_info:
  namespace: cygnet
  role_name: cygnet
  author: The Cygnet maintainers
  description: Installs Cygnet, and makes a cluster of the hosts
  license: MIT OR Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [all]
dependencies: []

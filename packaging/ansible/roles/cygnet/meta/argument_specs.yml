---
argument_specs:
  main:
    short_description: Installs Cygnet, and makes a cluster of the hosts
    options:
      cygnet_hosts:
        type: list
        elements: str
        description: All hosts of the cluster, also those that --limit leaves out. By default the group cygnet.
      cygnet_cluster_name:
        type: str
        description: The name of the cluster.
      cygnet_node_name:
        type: str
        description: The name of this node. By default its name in the inventory.
      cygnet_interface:
        type: str
        description: The interface for the virtual addresses. By default that of the default route.
      cygnet_address:
        type: str
        description: The address and port at which the other nodes reach this one. By default port 7300 on the interface of the default route.
      cygnet_priority:
        type: int
        description: The node with the highest priority holds the addresses.
      cygnet_witness:
        type: bool
        description: Whether this node only votes, and carries no traffic.
      cygnet_node_template:
        type: str
        description: A template of your own for node.toml.
      cygnet_state_dir:
        type: str
        description: The state_dir of node.toml, if your template changes it.
      cygnet_cluster_template:
        type: str
        description: The template of the cluster file. Without it, the configuration is left alone.
      cygnet_package_file:
        type: str
        description: A .deb or .rpm file on the control node.
      cygnet_package_name:
        type: str
        description: The package to install from the repositories of the host, if there is no file.

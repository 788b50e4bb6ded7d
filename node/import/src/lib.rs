//! Translates the files of HAProxy, nginx and keepalived into a cluster file and node files.

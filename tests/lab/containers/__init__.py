"""Full nodes: containers with systemd and sshd, which the playbooks install."""

---
# Debian's own hooks come with automatic upgrades (unattended-upgrades) or a mail server
# (reboot-notifier). Other packages that need a reboot, such as dbus, write the file themselves.
- name: Create the directory for kernel hooks
  ansible.builtin.file:
    path: /etc/kernel/postinst.d
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Install the hook for kernel updates
  ansible.builtin.copy:
    content: |
      #!/bin/sh
      # novacron-agent reports this file as "needs a reboot".
      touch /run/reboot-required
    dest: /etc/kernel/postinst.d/novacron-reboot-required
    owner: root
    group: root
    mode: "0755"

---
- name: Create directories
  ansible.builtin.file:
    path: "/etc/systemd/system/{{ item }}.d"
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop:
    - libvirtd.socket
    - virtlockd.service
    - libvirt-guests.service
  register: agent_libvirt_directories

# Access to this socket is equivalent to root access, so only the agent's group gets it.
- name: Restrict libvirt's socket to its group
  ansible.builtin.template:
    src: libvirtd.socket.j2
    dest: /etc/systemd/system/libvirtd.socket.d/novacron.conf
    owner: root
    group: root
    mode: "0644"
  # In check mode before the first run, the directory does not exist.
  when: agent_libvirt_directories is not changed or not ansible_check_mode

- name: Use the socket's mode for access control, and set the host UUID's source
  ansible.builtin.lineinfile:
    path: /etc/libvirt/libvirtd.conf
    regexp: "^#?{{ item.key }} = "
    line: "{{ item.key }} = {{ item.value | to_json }}"
  loop:
    - key: auth_unix_ro
      value: none
    - key: auth_unix_rw
      value: none
    # The default, the UUID from the firmware, is the same on some machines of one model.
    - key: host_uuid_source
      value: machine-id
  loop_control:
    label: "{{ item.key }}"

# Stopping virtlockd kills guests that hold a lease, and stopping libvirt-guests shuts all guests down. Reloading
# virtlockd still works, and so does stopping libvirt-guests at shutdown.
- name: Refuse manual stops of services that would stop guests
  ansible.builtin.copy:
    content: |
      [Unit]
      RefuseManualStop=yes
      {{ item.more }}
    dest: /etc/systemd/system/{{ item.unit }}.d/novacron.conf
    owner: root
    group: root
    mode: "0644"
  loop:
    - unit: virtlockd.service
      more: ""
    # It needs libvirtd, which must therefore stop later.
    - unit: libvirt-guests.service
      more: After=libvirtd.service
  loop_control:
    label: "{{ item.unit }}"
  when: agent_libvirt_directories is not changed or not ansible_check_mode

- name: Read the settings of libvirt-guests
  ansible.builtin.slurp:
    src: /etc/default/libvirt-guests
  register: agent_guests_settings

- name: Check that libvirt-guests does not start guests at boot
  ansible.builtin.assert:
    that: agent_guests_text is search('BEGIN NovaCron') or agent_guests_text is not search('(?m)^ON_BOOT="?start')
    fail_msg: >-
      On {{ inventory_hostname }}, libvirt-guests starts guests after a boot, even if they run on another node by then.
      Use libvirt's autostart for guests that must come back (virsh autostart DOMAIN), set ON_BOOT=ignore in
      /etc/default/libvirt-guests, and run this playbook again
    quiet: true
  vars:
    agent_guests_text: "{{ agent_guests_settings.content | b64decode }}"

# libvirt-guests must not start guests, which may run on another node by then. It must not save them to disk either,
# because the agent boots them instead of restoring them.
- name: Shut guests down with the machine, and leave starting them to the agent
  ansible.builtin.blockinfile:
    path: /etc/default/libvirt-guests
    marker: "# {mark} NovaCron"
    block: |
      ON_BOOT=ignore
      ON_SHUTDOWN=shutdown
      PARALLEL_SHUTDOWN=100
      SHUTDOWN_TIMEOUT={{ agent_guests_shutdown_s }}

- name: Check whether disk leases are on
  ansible.builtin.find:
    paths: /etc/libvirt
    patterns: qemu.conf
    contains: 'lock_manager = "lockd"'
  register: agent_leases

- name: Check for running guests
  ansible.builtin.find:
    paths: /run/libvirt/qemu
    patterns: "*.xml"
  register: agent_guests

- name: Warn that disk leases stay off
  ansible.builtin.debug:
    msg: >-
      Disk leases can be turned on only while no guest runs on {{ agent_node_name }}: drain it, and run this playbook
      again
  when: agent_disk_leases and agent_leases.matched == 0 and agent_guests.matched > 0

# Debian 13 has virtlockd and libvirt's plugin for it in packages that no other package depends on.
- name: Check for libvirt's lock driver
  ansible.builtin.stat:
    path: /usr/lib/x86_64-linux-gnu/libvirt/lock-driver/lockd.so
  register: agent_lock_driver

- name: Install the lock driver
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - libvirt-daemon-lock
      - libvirt-daemon-plugin-lockd
  when: agent_disk_leases and not agent_lock_driver.stat.exists

# Clients of a migration port need a certificate from QEMU's CA.
# If a guest started without a lease gets one later, libvirt 9.0 does not release it and can never start the guest
# again.
- name: Require TLS for migrations, and turn on disk leases
  ansible.builtin.blockinfile:
    path: /etc/libvirt/qemu.conf
    marker: "# {mark} NovaCron"
    block: |
      default_tls_x509_cert_dir = "/etc/pki/qemu"
      default_tls_x509_verify = 1
      migrate_tls_x509_cert_dir = "/etc/pki/qemu"
      migrate_tls_x509_verify = 1
      {% if agent_disk_leases and (agent_leases.matched > 0 or agent_guests.matched == 0) %}
      lock_manager = "lockd"
      {% endif %}
      {% for key, value in agent_qemu_settings | dictsort %}
      {{ key }} = {{ value | to_json }}
      {% endfor %}

# AppArmor lets a QEMU use the files of its domain only. libvirt does not count sockets of NBD disks among them,
# and forgets temporary files of backups and standbys before QEMU has closed them; their names end with the profile's.
# A rule for all directories would triple the time in which each profile is compiled.
# libvirt's rules include the first file up to Debian 13, and the second one in later releases.
- name: Let QEMU use the agent's relays to vaults, and its own temporary files
  ansible.builtin.blockinfile:
    path: /etc/apparmor.d/{{ item }}
    create: true
    owner: root
    group: root
    mode: "0644"
    marker: "# {mark} NovaCron"
    block: |
      /run/novacron/disks/* rw,
      /{data,mnt,srv,tank,var/lib}/{,**/}novacron-*.@{profile_name} rk,
      {% for root in agent_pool_roots | reject('match', '/(data|mnt|srv|tank|var/lib)(/|$)') %}
      {{ root }}/{,**/}novacron-*.@{profile_name} rk,
      {% endfor %}
  loop:
    - local/abstractions/libvirt-qemu
    - abstractions/libvirt-qemu.d/novacron

- name: Start libvirt-guests, which shuts guests down with the machine
  ansible.builtin.systemd_service:
    name: libvirt-guests
    state: started
    enabled: true
    daemon_reload: true

- name: Check whether libvirt runs with these settings
  novacron.cluster.unit_info:
    name: libvirtd
    files:
      - /etc/systemd/system/libvirtd.socket.d/novacron.conf
      - /etc/libvirt/libvirtd.conf
      - /etc/libvirt/qemu.conf
  register: agent_libvirtd

# Guests keep running. The socket cannot be started while its service runs.
- name: Stop libvirt
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: stopped
    daemon_reload: true
  loop:
    - libvirtd.socket
    - libvirtd.service
  when: agent_libvirtd.newer | length > 0

- name: Start libvirt, now and at boot
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: started
    enabled: true
  loop:
    - libvirtd.socket
    - libvirtd.service

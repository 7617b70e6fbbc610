---
# The directory with the cluster's CAs and certificates, on the CA host (pki_keeper).
pki_dir: /etc/novacron/pki
# The CA host is the first control plane machine. The machine that runs Ansible never stores secrets.
pki_keeper: "{{ groups['novacron_controlplane'] | first }}"
# The command that creates the certificates; a new version may add files.
pki_program: /opt/novacron/{{ novacron_version }}/controlplane/environment/bin/novacron
# A certificate on the machine that runs Ansible. If it is set, the control plane keeps a copy of the directory that is
# encrypted for it in backup targets (docs/backup.md).
pki_backup_certificate: "{{ novacron_backup_certificate | default('') }}"
# Additional options for `novacron init`; the playbook `rotate_certificates` sets some.
pki_options: []

---
argument_specs:
  main:
    short_description: Creates the cluster's CAs and missing certificates
    description:
      - Runs only on the CA host (C(pki_keeper)), and never changes existing files.
    options: &options
      pki_dir:
        description: The directory with the cluster's CAs and certificates, on the CA host.
        type: path
        default: /etc/novacron/pki
      pki_keeper:
        description: The machine that stores the cluster's CAs and certificates.
        type: str
        default: "{{ groups['novacron_controlplane'] | first }}"
      pki_program:
        description: The command that creates the certificates.
        type: path
        default: /opt/novacron/{{ novacron_version }}/controlplane/environment/bin/novacron
      pki_backup_certificate:
        description: >-
          A certificate on the machine that runs Ansible. If it is set, replicas put a copy of C(pki_dir) that is
          encrypted for it into backup targets.
        type: str
      pki_options:
        description: Additional options for C(novacron init).
        type: list
        elements: str
        default: []
  seal:
    short_description: Encrypts the CA host's directory into one file
    options:
      <<: *options
      pki_certificate:
        description: The recipient's certificate, a PEM file on the machine that runs Ansible.
        type: path
        required: true
      pki_sealed:
        description: The file to write (CMS, DER) on the CA host.
        type: path
        required: true
  hand_over:
    short_description: Copies files of the cluster to the machine that needs them
    description:
      - The machine that runs Ansible holds them only in memory, never on disk or in a log.
    options:
      <<: *options
      pki_files:
        description: The files to copy.
        type: list
        elements: dict
        required: true
        options:
          from:
            description: The file's name below C(pki_dir).
            type: str
            required: true
          to:
            description: The destination path.
            type: path
            required: true
          group:
            description: Its group.
            type: str
            default: root
          mode:
            description: Its mode.
            type: str
            default: "0640"

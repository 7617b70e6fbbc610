---
argument_specs:
  main:
    short_description: Installs one part of a release and makes it current
    description:
      - Installs the part in its own virtual environment below C(/opt/novacron/VERSION), and points the
          link C(/opt/novacron/current/PART) to it. The machine needs no network access for this.
    options:
      release_part:
        description: The part to install.
        type: str
        required: true
        choices:
          - agent
          - controlplane
          - vault
      release_version:
        description: The version to run.
        type: str
        default: "{{ novacron_version }}"
      release_archive_dir:
        description: The directory with the archives, on the machine that runs Ansible.
        type: path
        default: "{{ novacron_archive_dir }}"
  stage:
    short_description: Installs a version of one part without making it current
    options:
      release_part:
        description: The part to install.
        type: str
        required: true
        choices:
          - agent
          - controlplane
          - vault
  python:
    short_description: Installs Python, which Ansible needs
  forward:
    short_description: Refuses a downgrade
  packages:
    short_description: Installs Debian packages
    options:
      release_packages:
        description: The packages' names.
        type: list
        elements: str
        required: true
      release_recommended:
        description: Whether to install the packages that they recommend; by default as apt is configured.
        type: bool
  service:
    short_description: Starts a service, or restarts it if its files have changed
    options:
      release_unit:
        description: The service's name.
        type: str
        required: true
      release_files:
        description: The files that the service reads at start.
        type: list
        elements: path
        required: true
      release_at_once:
        description: The number of machines that may restart it at the same time; 0 means all.
        type: int
        default: 0

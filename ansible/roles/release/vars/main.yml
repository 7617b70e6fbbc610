---
# The newest release that this collection supports, which is its own.
release_collection: 0.8.0
release_home: /opt/novacron/{{ release_version }}/{{ release_part }}
release_archive: >-
  {{ release_archive_dir }}/novacron-{{ release_part }}-{{ release_version
  }}-py{{ ansible_facts.python.version.major }}{{ ansible_facts.python.version.minor
  }}-{{ ansible_facts.architecture }}.tar

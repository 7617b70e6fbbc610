---
- name: Read the files on the CA host
  novacron.cluster.kept_files_info:
    directory: "{{ pki_dir }}"
    names: "{{ pki_files | map(attribute='from') }}"
  delegate_to: "{{ pki_keeper }}"
  register: pki_kept
  # In check mode before the first run, the files do not exist.
  failed_when: pki_kept is failed or (pki_kept.missing | length > 0 and not ansible_check_mode)
  no_log: true

- name: Write the files
  novacron.cluster.handed_files:
    contents: "{{ pki_kept.contents }}"
    files: "{{ pki_files }}"
  when: pki_kept.missing | length == 0
  no_log: true

---
- name: Copy the encryption certificate
  ansible.builtin.copy:
    src: "{{ pki_backup_certificate }}"
    dest: "{{ pki_dir }}/backup.crt"
    owner: root
    group: root
    mode: "0644"

# Each encryption gives another file, so it is repeated only after a change.
- name: Look for files that are newer than the copy
  ansible.builtin.command:
    argv: [find, "{{ pki_dir }}", -type, f, -newer, "{{ pki_dir }}/{{ pki_kept_copy }}"]
  register: pki_newer
  changed_when: false
  failed_when: false

- name: Encrypt the directory
  ansible.builtin.include_tasks: seal.yml
  vars:
    pki_certificate: "{{ pki_backup_certificate }}"
    pki_sealed: "{{ pki_dir }}/{{ pki_kept_copy }}"
  when: pki_newer.rc != 0 or pki_newer.stdout | length > 0

---
# `release_checked` is what `config check` has answered; `release_settings` are the variables with such settings. The
# playbook stops when all files have been checked, so that one run names all faults.
- name: Record validation errors
  ansible.builtin.set_fact:
    release_refusals: >-
      {{ release_refusals | default([]) + [(('remove these settings from the inventory (' ~ release_settings ~ '): '
      ~ release_unknown | join(', ') ~ '. ') if release_unknown else '')
      ~ release_checked.stderr | default(release_checked.msg, true) | trim] }}
  when: release_checked.rc != 0
  vars:
    # Each fault is /SECTION/KEY: REASON.
    release_unknown: >-
      {{ release_checked.stderr | default('') | regex_findall('(?:: |; )/([^:; ]+): is not one of')
      | map('replace', '/', '.') }}

# Creates the node of a new or reinstalled host.

- name: Query the other voters
  ansible.builtin.import_tasks: others.yml

- name: Join through a running voter, or else bootstrap
  ansible.builtin.include_tasks: "{{ 'join.yml' if quorumd_running else 'bootstrap.yml' }}"

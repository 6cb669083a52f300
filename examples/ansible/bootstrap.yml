# Starts a new, empty cluster, and then sets up all hosts: see README.md.
#
# Hosts that were all reinstalled look like new ones, so playbook.yml never starts a cluster. This
# playbook fails once the cluster exists, so that it cannot be left in a pipeline.

- name: Start a new cluster on the first voter
  hosts: quorumd_voters[0]
  become: true
  gather_facts: false
  tasks:
    - name: Bootstrap the cluster
      ansible.builtin.import_role:
        name: quorumd
        tasks_from: bootstrap

- name: Set up all hosts
  ansible.builtin.import_playbook: playbook.yml

# Makes quorumd_text the configuration of quorumd_host, if `quorumd check` accepts it. `validate` of
# the copy module would check it in another directory, where relative paths lead nowhere.

- name: Check and write the configuration
  ansible.builtin.shell:
    cmd: |
      set -e
      file=/etc/quorumd/quorumd.yaml
      trap 'rm -f $file.new' EXIT
      if [ -e $file ]; then cp -p $file $file.new; else install --mode=644 /dev/null $file.new; fi
      cat >$file.new
      quorumd check --config $file.new
      sync $file.new
      mv $file.new "$(realpath $file)"
    stdin: "{{ quorumd_text | trim | string }}"
  delegate_to: "{{ quorumd_host }}"
  changed_when: true
  when: not ansible_check_mode

- name: Preview the configuration
  ansible.builtin.debug:
    msg: "{{ quorumd_text.splitlines() }}"
  changed_when: true
  when: ansible_check_mode

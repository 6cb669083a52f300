# Installs the package. In an upgrade, the package checks the configuration, restarts the daemon
# when the majority can spare it, and fails if the daemon does not return.

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ quorumd_deb }}"
    dest: /var/cache/quorumd.deb
    mode: "0644"
    validate: dpkg-deb --contents %s
  register: quorumd_copy

- name: Read the version of the package
  ansible.builtin.command: dpkg-deb --field /var/cache/quorumd.deb Version
  register: quorumd_wanted
  changed_when: false
  check_mode: false
  when: not (ansible_check_mode and quorumd_copy is changed)

# With the status, because a failed upgrade leaves the new version half-configured.
- name: Read the installed version
  ansible.builtin.command:
    argv: [dpkg-query, --show, "--showformat=${db:Status-Status} ${Version}", quorumd]
  register: quorumd_installed
  changed_when: false
  failed_when: quorumd_installed.rc not in [0, 1]
  check_mode: false

- name: Preview the installation
  ansible.builtin.debug:
    msg: "{{ quorumd_deb }} would be installed, unless this host has its version."
  changed_when: true
  when: ansible_check_mode and quorumd_installed.stdout != 'installed ' ~ quorumd_wanted.stdout | default('')

# Unlike the apt module, this needs no python3-apt.
- name: Install the package
  ansible.builtin.command: >-
    apt-get install --yes -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold
    /var/cache/quorumd.deb
  environment:
    DEBIAN_FRONTEND: noninteractive
  when: not ansible_check_mode and quorumd_installed.stdout != 'installed ' ~ quorumd_wanted.stdout
  changed_when: true

# The package restarts nothing where policy-rc.d forbids it.
- name: Check that no daemon or agent runs the previous program
  ansible.builtin.shell: |
    check() {
        pid=$(systemctl show --value --property=MainPID "$2")
        case $(readlink "/proc/$pid/exe") in *' (deleted)')
            echo "The $1 still runs the previous version. Restart it, and run the playbook again:"
            echo "$3"
            exit 1
        esac
    }
    check daemon quorumd.service 'quorumctl reboot upgrade -- systemctl restart quorumd'
    check agent quorumd-agent.service 'systemctl restart quorumd-agent'
  changed_when: false
  check_mode: false

# files.yaml: files that are rendered from keys, and directories that are copied into keys.
#
# quorumd-files.service reads /etc/quorumd/files.yaml. Check a new version before you reload it:
#
#     quorumctl files --check --config /etc/quorumd/files.yaml
#     systemctl reload quorumd-files
#
# `path`, `files_directories` and the programs of `check` and `reload` must be absolute paths.
# `template`, `directory` and `state_directory` may be relative to the directory of this file.
# Settings after ## are examples or defaults.

# State that survives a restart. Changing this setting requires a restart. An entry's name belongs
# to one configuration, so give a second one on this host other names, or its own directory.
##state_directory: /var/lib/quorumd-files

# Files are written only under these directories.
files_directories: [/run/quorumd-files]

files:
  # The name of the entry. The log and the status call this entry `files.motd`.
  motd:
    path: /run/quorumd-files/motd
    # The file holds the value of this key.
    key: app/motd
    # If the key is deleted: keep the file, remove it, or make it empty.
    ##on_missing: keep
    # Owner and group, by name or number. An owner other than the service's user requires CAP_CHOWN.
    ##owner: quorumd-files
    ##group: quorumd-files
    # File mode, in quotes. Without these three settings, an existing file keeps its owner, group
    # and mode. A new file belongs to the service, with mode 0640 and the group of a setgid
    # directory.
    mode: "0644"

  ##environment:
    ##path: /run/quorumd-files/app.env
    # The file holds all keys under this prefix, in one of these formats:
    #   json   an object of strings
    #   env    NAME="value" lines for EnvironmentFile= of systemd; db/max-size becomes DB_MAX_SIZE
    #   lines  the values, one on each line
    ##prefix: app/env/
    ##format: env
    # Required with env: the variables that keys may set, by name or by a pattern such as DB_*.
    ##variables: [LOG_LEVEL, DB_*]

  ##upstreams:
    ##path: /run/quorumd-files/upstreams.conf
    # The file is the result of a template. examples/nginx-upstreams.conf.j2 is one.
    ##template: nginx-upstreams.conf.j2
    # The keys and prefixes that the template can read.
    ##keys: [app/domain]
    ##prefixes: [services/]
    # Render nothing while one of these keys is missing.
    ##required: [services/ready]
    # This program must succeed before the new content replaces the file. {} is the path of the
    # new content. Without {}, the program checks the replaced file, which is put back if it fails.
    ##check: [/usr/local/sbin/check-upstreams, "{}"]
    # This program runs after the file has changed, once for all files that change together.
    ##reload: [/usr/bin/systemctl, try-reload-or-restart, nginx.service]
    # Timeout for each of the two programs.
    ##command_timeout: 30s
    # Minimum time between two renderings.
    ##min_interval: 250ms

# The file x of the directory is copied into the key <prefix>x.
##publish:
  ##certificates:
    ##directory: /etc/app/certificates
    # {node} is the name of this node, so that each host has keys of its own.
    ##prefix: "certificates/{node}/"
    # If another client changes a key: file_wins reverts the key, key_wins keeps the new value.
    ##on_conflict: file_wins
    # If a file is removed: delete its key, or keep it.
    ##on_vanish: delete

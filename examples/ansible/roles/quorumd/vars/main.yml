# Values that the tasks derive from their results. The settings are in defaults/main.yml.

quorumd_own_settings: "{{ quorumd_own_file.content | b64decode | from_yaml }}"

quorumd_agents_section:
  listen: "{{ quorumd_agent_listen }}"
  rules: "{{ quorumd_agent_rules }}"

# From others.yml: the results of the other voters that respond, and their statuses by host.
quorumd_running: >-
  {{ quorumd_others.results | default([]) | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0) | list }}
quorumd_statuses: >-
  {{ dict(quorumd_running | map(attribute='item')
  | zip(quorumd_running | map(attribute='stdout') | map('from_json'))) }}
quorumd_ready_voters: >-
  {{ quorumd_statuses | dict2items | selectattr('value.ready') | map(attribute='key') | list }}

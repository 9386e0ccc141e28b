# Fails if this server would be restarted, and the cluster cannot do without it. Nothing is changed before that,
# so the next run still knows that the restart is due.

- name: See what would change
  ansible.builtin.import_tasks: install.yml
  check_mode: true

- name: Check that the cluster can spare this server
  when: lictor_deb.changed or lictor_rpm.changed or lictor_configuration.changed
  block:
    - name: Wait until a server may fail
      ansible.builtin.command: lictor operator autopilot state -format=json
      environment: "{{ lictor_environment }}"
      register: lictor_state
      until: lictor_state.rc == 0 and (has_spare | bool or not is_needed | bool or is_too_small | bool)
      vars:
        cluster: "{{ lictor_state.stdout | from_json }}"
        has_spare: "{{ cluster.FailureTolerance > 0 }}"
        is_needed: "{{ inventory_hostname_short in
          cluster.Servers.values() | selectattr('Healthy') | selectattr('ID', 'in', cluster.Voters) | map(attribute='Name') }}"
        # A cluster that is meant to have one or two servers can never spare one.
        is_too_small: "{{ cluster.Healthy and (cluster.Servers | length == 1 or groups.lictor_servers | length == 2) }}"
      retries: "{{ lictor_spare_seconds | int // 5 }}"
      delay: 5
      changed_when: false
      check_mode: false
  rescue:
    - name: Stop before the restart
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} is unchanged, because
          {{ 'the cluster cannot spare it' if lictor_state.rc == 0 else 'it cannot ask the leader: ' + lictor_state.stderr }}.
          Repair the server that "lictor health" names first, with --limit=SERVER.
          To restart this server anyway, add -e lictor_force_restart=true.

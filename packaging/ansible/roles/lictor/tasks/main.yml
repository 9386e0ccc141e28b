- name: Choose the package and the kind of agent
  ansible.builtin.set_fact:
    lictor_package: "lictor_{{ lictor_version }}_linux_{{ {'x86_64': 'amd64', 'aarch64': 'arm64'}[ansible_facts.architecture] }}.{{
      'deb' if ansible_facts.pkg_mgr == 'apt' else 'rpm' }}"
    lictor_is_server: "{{ inventory_hostname in groups.lictor_servers }}"
    lictor_is_founder: "{{ lictor_found | bool and inventory_hostname == groups.lictor_servers | first }}"

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ lictor_packages }}/{{ lictor_package }}"
    dest: "/var/cache/{{ lictor_package }}"
    mode: "0644"

- name: Verify the package
  ansible.builtin.include_tasks: verify.yml
  when: lictor_signing_key | length > 0

- name: Say that the package is not verified
  ansible.builtin.debug:
    msg: "{{ lictor_package }} is not verified, because lictor_signing_key is not set."
  when: lictor_signing_key | length == 0

- name: See whether the server runs
  ansible.builtin.command: systemctl is-active lictor
  register: lictor_active
  failed_when: false
  changed_when: false
  check_mode: false
  when: lictor_is_server

- name: Protect the quorum
  ansible.builtin.include_tasks: spare.yml
  when: lictor_is_server and lictor_active.rc == 0 and not lictor_force_restart | bool

- name: Install the package and the configuration
  ansible.builtin.import_tasks: install.yml

- name: See whether the agent is a member of the cluster
  ansible.builtin.stat:
    path: /var/lib/lictor/authority/member.json
  register: lictor_member

# The command does not use -advertise. The flag only lets it run on a machine whose unit chooses the address.
- name: Create the cluster
  ansible.builtin.command: lictor init -config-dir=/etc/lictor.d -advertise=127.0.0.1
  when: not lictor_member.stat.exists and lictor_is_founder
  changed_when: true

- name: Let the agent join
  when: not lictor_member.stat.exists and not lictor_is_founder
  block:
    - name: Make a join token for this machine alone
      ansible.builtin.command:
        argv: "{{ ['lictor', 'join-token', 'create', '-ttl=10m', '-node=' + inventory_hostname_short]
          + (['-server'] if lictor_is_server else []) }}"
      environment: "{{ lictor_environment }}"
      delegate_to: "{{ groups.lictor_servers | reject('eq', inventory_hostname) | first | default(inventory_hostname) }}"
      register: lictor_token
      changed_when: true
      no_log: true

    - name: Give the token to the agent
      ansible.builtin.copy:
        content: "{{ lictor_token.stdout }}"
        dest: /var/lib/lictor/join-token
        owner: lictor
        group: lictor
        mode: "0600"
      no_log: true

- name: Start the agent, which takes until it has joined
  ansible.builtin.systemd:
    name: lictor
    enabled: true
    state: "{{ 'restarted' if lictor_configuration.changed else 'started' }}"
  register: lictor_service

- name: Delete the token
  ansible.builtin.file:
    path: /var/lib/lictor/join-token
    state: absent

# These tasks wait only for this server. Another one may be down, and be repaired later in this run.
- name: Wait for a server that was started
  when: lictor_is_server and (lictor_service.changed or lictor_deb.changed or lictor_rpm.changed)
  environment: "{{ lictor_environment }}"
  block:
    - name: Let the leader check the servers again, which it does every 2 seconds
      ansible.builtin.pause:
        seconds: 5

    - name: Wait until the server is healthy
      ansible.builtin.command: lictor operator autopilot state -format=json
      register: lictor_state
      until: lictor_state.rc == 0 and inventory_hostname_short in
        (lictor_state.stdout | from_json).Servers.values() | selectattr('Healthy') | map(attribute='Name')
      retries: 60
      delay: 5
      changed_when: false

    # After a slow restart, autopilot has removed the server, and it comes back without a vote.
    - name: Wait until the server has its vote again
      ansible.builtin.command: lictor health -json
      register: lictor_health
      until: lictor_health.rc in [0, 2] and inventory_hostname_short not in
        (lictor_health.stdout | from_json).Lost.Servers | default([]) | map(attribute='Node')
      failed_when: lictor_health.rc not in [0, 2]
      retries: 60
      delay: 5
      changed_when: false

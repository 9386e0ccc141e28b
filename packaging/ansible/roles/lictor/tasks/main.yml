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

- name: Install the .deb
  ansible.builtin.apt:
    deb: "/var/cache/{{ lictor_package }}"
  when: ansible_facts.pkg_mgr == 'apt'

- name: Install the .rpm
  ansible.builtin.dnf:
    name: "/var/cache/{{ lictor_package }}"
    disable_gpg_check: true # the package has no signature
  when: ansible_facts.pkg_mgr != 'apt'

- name: Write the configuration
  ansible.builtin.template:
    src: ansible.hcl.j2
    dest: /etc/lictor.d/ansible.hcl
    owner: root
    group: lictor
    mode: "0640"
    validate: lictor validate -partial -config-format=hcl %s
  register: lictor_configuration

- name: See whether the agent is a member of the cluster
  ansible.builtin.stat:
    path: /var/lib/lictor/authority/member.json
  register: lictor_member

- name: Let the agent join
  when: not lictor_member.stat.exists and not lictor_is_founder
  block:
    - name: Make a join token for this machine alone
      ansible.builtin.command:
        argv: "{{ ['lictor', 'join-token', 'create', '-ttl=10m', '-node=' + inventory_hostname_short]
          + (['-server'] if lictor_is_server else []) }}"
      environment: "{{ lictor_environment }}"
      delegate_to: "{{ groups.lictor_servers | first }}"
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

- name: Delete the token
  ansible.builtin.file:
    path: /var/lib/lictor/join-token
    state: absent

- name: Let the leader check the servers again, which it does every 2 seconds
  ansible.builtin.pause:
    seconds: 5
  when: lictor_is_server

- name: Wait until all servers are healthy
  ansible.builtin.command: lictor operator autopilot state -format=json
  environment: "{{ lictor_environment }}"
  register: lictor_state
  until: lictor_state.rc == 0 and (lictor_state.stdout | from_json).Healthy
  retries: 60
  delay: 5
  changed_when: false
  when: lictor_is_server

# After a slow restart, autopilot has removed the server, and calls the others healthy.
- name: Wait until the server has its vote again
  ansible.builtin.command: lictor health -json
  environment: "{{ lictor_environment }}"
  register: lictor_health
  until: lictor_health.rc in [0, 2] and 'Lost' not in (lictor_health.stdout | from_json)
  failed_when: lictor_health.rc not in [0, 2]
  retries: 60
  delay: 5
  changed_when: false
  when: lictor_is_server

# A change by any of these tasks restarts an agent that runs. The package does that by itself.

- name: Install the .deb
  ansible.builtin.apt:
    deb: "/var/cache/{{ lictor_package }}"
  when: ansible_facts.pkg_mgr == 'apt'
  register: lictor_deb

- name: See whether the .rpm is new
  ansible.builtin.dnf:
    name: "/var/cache/{{ lictor_package }}"
  check_mode: true
  when: ansible_facts.pkg_mgr != 'apt'
  register: lictor_rpm

# The module can only demand a signature, or turn the check off. The command obeys the machine's settings if there is no key.
- name: Install the .rpm
  ansible.builtin.command:
    argv: "{{ ['dnf', 'install', '--assumeyes', '/var/cache/' + lictor_package]
      + (['--setopt=localpkg_gpgcheck=1'] if lictor_signing_key else []) }}"
  when: lictor_rpm.changed
  changed_when: true

- name: Write the configuration
  ansible.builtin.template:
    src: ansible.hcl.j2
    dest: /etc/lictor.d/ansible.hcl
    owner: root
    group: lictor
    mode: "0640"
    validate: lictor validate -partial -config-format=hcl %s
  register: lictor_configuration

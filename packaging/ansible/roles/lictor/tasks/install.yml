# A change by any of these tasks restarts an agent that runs. The package does that by itself.

- name: Install the .deb
  ansible.builtin.apt:
    deb: "/var/cache/{{ lictor_package }}"
  when: ansible_facts.pkg_mgr == 'apt'
  register: lictor_deb

- name: Install the .rpm
  ansible.builtin.dnf:
    name: "/var/cache/{{ lictor_package }}"
    disable_gpg_check: true # the package has no signature
  when: ansible_facts.pkg_mgr != 'apt'
  register: lictor_rpm

- name: Write the configuration
  ansible.builtin.template:
    src: ansible.hcl.j2
    dest: /etc/lictor.d/ansible.hcl
    owner: root
    group: lictor
    mode: "0640"
    validate: lictor validate -partial -config-format=hcl %s
  register: lictor_configuration

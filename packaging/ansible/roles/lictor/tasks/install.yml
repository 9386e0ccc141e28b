# A change by any of these tasks restarts an agent that runs. The package does that by itself.

- name: Install the .deb
  ansible.builtin.apt:
    deb: "/var/cache/{{ lictor_package }}"
  when: ansible_facts.pkg_mgr == 'apt'
  register: lictor_deb

- name: Install the .rpm
  when: ansible_facts.pkg_mgr != 'apt'
  block:
    - name: Let dnf verify and install the package
      ansible.builtin.dnf:
        name: "/var/cache/{{ lictor_package }}"
      register: lictor_rpm
  rescue:
    - name: Say why dnf has failed
      ansible.builtin.fail:
        msg: "{{ [lictor_rpm.msg] + ([] if lictor_signing_key else [advice]) }}"
      vars:
        advice: >-
          The role installs only signed .rpm files. Build them with make dist SIGNING_KEY=FINGERPRINT,
          and set lictor_signing_key to the file with the public key.

- name: Write the configuration
  ansible.builtin.template:
    src: ansible.hcl.j2
    dest: /etc/lictor.d/ansible.hcl
    owner: root
    group: lictor
    mode: "0640"
    validate: lictor validate -partial -config-format=hcl %s
  register: lictor_configuration

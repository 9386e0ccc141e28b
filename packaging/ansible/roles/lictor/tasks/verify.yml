# Fails unless the copied package belongs to a release that lictor_signing_key has signed.

# A lookup runs on the machine that runs Ansible, as its user. first_found resolves a relative path as the module copy does.
- name: Verify the signature of SHA256SUMS
  ansible.builtin.set_fact:
    lictor_signed_sums: "{{ lookup('ansible.builtin.pipe', ['sh', script, key, sums] | map('quote') | join(' ')).splitlines() }}"
  vars:
    script: "{{ role_path }}/files/signed-sums.sh"
    key: "{{ lookup('ansible.builtin.first_found', lictor_signing_key) }}"
    sums: "{{ lookup('ansible.builtin.first_found', lictor_packages + '/SHA256SUMS') }}"

- name: Compute the checksum of the package
  ansible.builtin.stat:
    path: "/var/cache/{{ lictor_package }}"
    checksum_algorithm: sha256
  register: lictor_copy

- name: Refuse a package that is not the signed one
  ansible.builtin.fail:
    msg: "{{ lictor_package }} does not match the signed SHA256SUMS. Get the release again."
  when: (lictor_copy.stat.checksum | default('') + '  ' + lictor_package) not in lictor_signed_sums

- name: Give the key to rpm, so that dnf can verify the package too
  when: ansible_facts.pkg_mgr != 'apt'
  block:
    - name: Copy the key
      ansible.builtin.copy:
        src: "{{ lictor_signing_key }}"
        dest: /var/cache/lictor.asc
        mode: "0644"

    - name: Import the key
      ansible.builtin.rpm_key:
        key: /var/cache/lictor.asc

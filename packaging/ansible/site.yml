# Installs Lictor on all machines of hosts.ini, or upgrades it. New agents join the cluster
# with a token each.
#
#   ansible-playbook -i hosts.ini -e lictor_version=0.1.0 -e lictor_signing_key=lictor.asc site.yml
#
# The first time, add "-e lictor_found=true": the first server then creates a new cluster.
# Without it, that server must be in the cluster already.

- name: Servers, one after the other
  hosts: lictor_servers
  become: true
  serial: 1
  max_fail_percentage: 0 # after a failure, leave the other servers as they are
  roles: [lictor]

- name: Clients
  hosts: lictor_clients
  become: true
  serial: [1, "25%"]
  roles: [lictor]

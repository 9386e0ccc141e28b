# The version of the packages, as in their file names. Has no default.
# lictor_version: 0.1.0

# The folder with the packages on the machine that runs Ansible. "make dist" fills it.
lictor_packages: "{{ playbook_dir }}/../../dist"

# The file with the public key that has signed the release, as "gpg --armor --export" writes it. The machine that runs Ansible
# needs gpg and gpgv for it. Without a key, the role does not verify the packages.
lictor_signing_key: ""

# Whether the first server creates a new cluster, if it is not a member of one.
lictor_found: false

# The addresses of the servers.
lictor_retry_join: "{{ groups.lictor_servers | map('extract', hostvars) | map(attribute='ansible_host', default='') | select | list
  or groups.lictor_servers }}"

# How long to wait until the cluster can spare a server that has to restart. Then the run stops.
lictor_spare_seconds: 60

# Whether to restart a server even if the cluster cannot spare it, or has no leader.
lictor_force_restart: false

# More configuration, in HCL. For the servers, for example: backup { path = "/var/lib/lictor-backups" }
lictor_settings: ""

# The environment of the commands that the role runs on the servers. If the cluster has access
# control, name a file there with a token. It needs operator:write and keyring:read, and
# acl:write to add servers.
# lictor_environment: { LICTOR_HTTP_TOKEN_FILE: /root/lictor-token }
lictor_environment: {}

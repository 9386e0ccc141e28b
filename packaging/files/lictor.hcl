# The configuration of this machine's agent. The agent also reads the other *.hcl and *.json
# files in this folder. To find errors, run as root: lictor validate /etc/lictor.d
# To start the agent now and at each boot, run as root: systemctl enable --now lictor
# Complete files for a server and a client are in /usr/share/doc/lictor/examples.

data_dir = "/var/lib/lictor"

# The addresses of all servers.
# retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# A cluster that issues certificates lets a new agent join with a token. Make the token on a
# server with "lictor join-token create", and write it to this file, which must belong to the
# user lictor. A new agent waits for the file. Later starts do not need it.
# join_token_file = "/var/lib/lictor/join-token"

# If the machine has several private addresses: the one that other agents can reach.
# bind_addr = "10.0.0.4"

# On a server. To create a new cluster, run once, on one server: lictor init -config-dir=/etc/lictor.d
# server = true

# On all servers: a backup every hour. Keep the folder outside data_dir, and copy it to another machine.
# backup { path = "/var/lib/lictor-backups" }

# By default, only programs on this machine can use the API and DNS. This opens them to the
# network, without encryption. Turn on access control first.
# client_addr = "0.0.0.0"

# Lets the health checks in these files run programs, as the user lictor.
# enable_local_script_checks = true

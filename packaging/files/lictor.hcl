# The configuration of this machine's agent. The agent also reads the other *.hcl and *.json
# files in this folder. To find errors, run as root: lictor validate /etc/lictor.d
# To start the agent now and at each boot, run as root: systemctl enable --now lictor

data_dir = "/var/lib/lictor"

# The addresses of the servers, or of some of them.
# retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# A cluster that issues certificates lets a new agent join with a token. Make the token on a
# server with "lictor join-token create", and write it to this file. Only the user lictor may
# read it. Delete the file when the agent has joined.
# join_token_file = "/var/lib/lictor/join-token"

# If the machine has several private addresses: the one that other agents can reach.
# bind_addr = "10.0.0.4"

# On a server:
# server = true

# On all servers: a backup every hour. Keep the folder outside data_dir, and copy it to another machine.
# backup { path = "/var/lib/lictor-backups" }

# On the first server of a new cluster, which makes the cluster's certificate authority and
# gossip key. The other servers join it with "lictor join-token create -server".
# authority { enabled = true }

# By default, only programs on this machine can use the API and DNS. This opens them to the
# network, without encryption. Turn on access control first.
# client_addr = "0.0.0.0"

# Lets the health checks in these files run programs, as the user lictor.
# enable_local_script_checks = true

# The configuration of this machine's agent. The agent also reads the other *.hcl and *.json
# files in this folder. To find errors, run as root: consul validate /etc/consul.d
# All settings are in /usr/share/doc/lictor/reference/configuration.md.

data_dir = "/opt/consul"

# The addresses of the servers, or of some of them.
# retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# On each of three servers:
# server = true
# bootstrap_expect = 3

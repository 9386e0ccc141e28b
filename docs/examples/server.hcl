# /etc/lictor.d/lictor.hcl on every server. The guide "Set up three servers" has the steps.
server   = true
data_dir = "/var/lib/lictor"

# The addresses of all servers.
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# If the machine has several private addresses, or only IPv6: the address that other agents can reach.
# bind_addr = "10.0.0.1"

# A new server waits for a token in this file, or for "lictor init". Later starts need neither.
join_token_file = "/var/lib/lictor/join-token"

# Requests need a token.
acl {
  enabled        = true
  default_policy = "deny"
}

# Other machines reach the API only over HTTPS, at this machine's private addresses.
# Plain HTTP and DNS stay on loopback.
ports     { https = 8501 }
addresses { https = "127.0.0.1 {{ GetPrivateIPs }}" }

# Metrics for Prometheus. The retention time must be longer than the scrape interval.
telemetry {
  prometheus_retention_time = "2m"
  disable_hostname          = true
}

# Hourly backups for a week. The default, keep = 30, reaches back only 30 hours.
# The leader writes them to its own disk, so copy this folder from every server to another machine.
backup {
  interval = "1h"
  keep     = 168
  path     = "/var/lib/lictor-backups"
}

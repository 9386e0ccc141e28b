# /etc/lictor.d/lictor.hcl on every client. The guide "Set up three servers" has the steps.
data_dir = "/var/lib/lictor"

# The addresses of all servers.
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# A new client waits for a token in this file. Later starts do not need it.
join_token_file = "/var/lib/lictor/join-token"

acl {
  enabled        = true
  default_policy = "deny"
}

# /etc/lictor.d/lictor.hcl on every server. The guide "Set up three servers" has the steps.
server   = true
data_dir = "/var/lib/lictor"

# The addresses of all servers.
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# A new server waits for a token in this file, or for "lictor init". Later starts need neither.
join_token_file = "/var/lib/lictor/join-token"

acl {
  enabled        = true
  default_policy = "deny"
}

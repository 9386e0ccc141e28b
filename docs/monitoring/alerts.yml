# Alert rules for Prometheus. ../guides/monitoring.md has the scrape job that they need.
#
# They assume three or more servers, an encrypted cluster, the default telemetry.metrics_prefix, and the default lifetimes of certificates.
# - With a single server, remove LictorNoServerMayFail. In a cluster that stays unencrypted, remove LictorAcceptsPlaintext.
# - If agents get certificates for less than 3 days, change the 1 in LictorCertificateEnds to a third of their lifetime. If they get them
#   for 3 to 12 days, remove LictorCertificateNeedsRenewal.
groups:
  - name: lictor
    rules:
      - alert: LictorNoLeader
        expr: count by (datacenter) (up{job="lictor"}) unless count by (datacenter) (consul_server_isLeader{job="lictor"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No server in {{ $labels.datacenter }} reports being the leader"
          description: "Without a leader, writes fail. Start the servers that are down: more than half of the servers must be running."

      - alert: LictorWritesFail
        expr: consul_server_writes_fail{job="lictor"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes through server {{ $labels.instance }} in {{ $labels.datacenter }} are failing"
          description: "Run lictor health on that server for the cause and the fix."

      - alert: LictorServerProblem
        expr: max by (datacenter, server, kind) (consul_server_problem{job="lictor", kind!~"no-spare|backups-gone|join-token|absent|key-rotation|elections|expiry|renewal|reload|outsider|consul-key|stolen-ca|cross-signature|takeover-deadline"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} in {{ $labels.datacenter }} has a problem: {{ $labels.kind }}"
          description: "Run lictor health for details and the fix."

      - alert: LictorNotice
        expr: max by (datacenter, kind) (consul_server_problem{job="lictor", kind=~"no-spare|backups-gone|join-token|absent|key-rotation|elections|expiry|reload|outsider|consul-key|stolen-ca|cross-signature|takeover-deadline"}) == 1
        for: 2m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.datacenter }} is working, but is at risk: {{ $labels.kind }}"
          description: "Run lictor health for details and the fix."

      - alert: LictorServerLost
        expr: max by (datacenter, server) (consul_members_server_lost_seconds{job="lictor"}) > 120
        labels: { severity: critical }
        annotations:
          summary: "Server {{ $labels.server }} in {{ $labels.datacenter }} has been lost for {{ $value | humanizeDuration }}"
          description: "Start it, or start a new server. If it will not come back: lictor force-leave {{ $labels.server }}"

      - alert: LictorServersDiffer
        expr: max by (datacenter, server) (consul_server_problem{job="lictor", kind="data-differs"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "Servers in {{ $labels.datacenter }} have different data: {{ $labels.server }}"
          description: "If lictor health names one server, stop it, move the raft folder out of its data_dir, and start it."

      - alert: LictorNoServerMayFail
        expr: max by (datacenter) (consul_autopilot_failure_tolerance{job="lictor"}) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} will lose quorum if one more server fails"
          description: "The cluster needs at least three healthy servers. See: lictor operator autopilot state"

      - alert: LictorServerUnhealthy
        expr: max by (datacenter) (consul_autopilot_healthy{job="lictor"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A server in {{ $labels.datacenter }} is not keeping up with the leader"
          description: "See: lictor operator autopilot state"

      - alert: LictorLeaderChanges
        expr: sum by (datacenter) (increase(consul_raft_state_leader{job="lictor"}[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.datacenter }} changes often"
          description: "Check the CPU load, disks and network on the servers."

      - alert: LictorSlowWrites
        expr: rate(consul_raft_commitTime_sum{job="lictor"}[5m]) / rate(consul_raft_commitTime_count{job="lictor"}[5m]) > 200
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes on {{ $labels.instance }} are taking {{ $value | humanize }} ms"
          description: "Check the servers' disks and the network between them."

      - alert: LictorDataDamaged
        expr: increase(consul_raft_damage_found{job="lictor"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.instance }} has found damaged data on its disk"
          description: "The server replaces the damaged data, and its log names the file. Check the machine's disk and memory."

      - alert: LictorDiskFillsUp
        expr: consul_raft_disk_free{job="lictor"} < 2e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.instance }} has {{ $value | humanize }}B free for its data"
          description: "Free up disk space. The cluster refuses writes when most servers' disks are full."

      - alert: LictorBackupOld
        expr: max by (datacenter) (consul_backup_age_seconds{job="lictor"} > 2 * consul_backup_interval_seconds{job="lictor"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} has had no successful backup for {{ $value | humanizeDuration }}"
          description: "Run lictor health for the cause."

      - alert: LictorClientLost
        expr: max by (datacenter) (consul_members_clients_lost{job="lictor"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Client agents in {{ $labels.datacenter }} that are down and did not leave gracefully: {{ $value }}"
          description: "Run lictor health to list them. If one will not come back: lictor force-leave NAME"

      - alert: LictorAgentNotScraped
        expr: up{job="lictor"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "See the Targets page in Prometheus for the reason."

      - alert: LictorOutOfFiles
        expr: process_open_fds{job="lictor"} / process_max_fds{job="lictor"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its open file limit"
          description: "Find the program that is opening so many connections, or raise LimitNOFILE."

      # Members have certificates for 30 days, and clients with auto_encrypt or auto_config for 3 days. All renew them within 2 days.
      - alert: LictorRenewalOverdue
        expr: max by (datacenter) (consul_server_problem{job="lictor", kind="renewal"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "An agent in {{ $labels.datacenter }} cannot renew its certificate"
          description: "Run lictor health to see which agent. Run it on that agent for the error, and for the time that is left."

      - alert: LictorCertificateEnds
        expr: min by (datacenter, instance) (consul_tls_certificate_days_left{job="lictor", kind=~"rpc|https"}) < 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A certificate on {{ $labels.instance }} expires in less than a day"
          description: "If the agent should renew it automatically, see its log for why renewal is failing."

      # LictorNotice reports a manually created certificate earlier, 30 days before it expires.
      - alert: LictorCertificateNeedsRenewal
        expr: 3 < consul_tls_certificate_days_left{job="lictor", kind=~"rpc|https"} < 10
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} certificate on {{ $labels.instance }} expires in {{ $value | humanize }} days"
          description: "Run lictor health on that agent to see whether the certificate or its CA is expiring, and what to do."

      - alert: LictorCAEnds
        expr: min by (datacenter) (consul_tls_certificate_days_left{job="lictor", kind="ca"}) < 90
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A CA in {{ $labels.datacenter }} expires in {{ $value | humanize }} days"
          description: "If it is the cluster's own CA: lictor authority rotate"

      - alert: LictorAcceptsPlaintext
        expr: count by (datacenter) (consul_encryption_gossip_lan_posture{job="lictor"} < 3 or consul_encryption_gossip_wan_posture{job="lictor"} < 3 or consul_encryption_rpc_posture{job="lictor"} < 2 or (consul_encryption_rpc_posture{job="lictor"} < 3 and on (instance) consul_server_isLeader{job="lictor"}))
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Agents in {{ $labels.datacenter }} that send or accept plaintext: {{ $value }}"
          description: "Run lictor encryption status to list them and see the next step."

      - alert: LictorGossipRefused
        expr: sum by (datacenter, reason) (increase(consul_encryption_gossip_lan_refused{job="lictor"}[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Agents in {{ $labels.datacenter }} are refusing gossip: {{ $labels.reason }}"
          description: "Run lictor members to see the sender: a misconfigured agent, or a host outside the cluster."

      - alert: LictorAgentTokenUnknown
        expr: consul_acl_dead_tokens{job="lictor"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The servers do not recognize a token that {{ $labels.instance }} uses"
          description: "Run lictor info to see which token. Give the agent a new one with lictor acl set-agent-token."

      - alert: LictorReplicationFails
        expr: consul_leader_replication_acl_policies_status{job="lictor"} == 0 or consul_leader_replication_acl_tokens_status{job="lictor"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} cannot replicate policies or tokens from the primary datacenter"
          description: "See /v1/acl/replication for the reason."

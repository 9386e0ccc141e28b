# Alert rules for Prometheus. ../guides/monitoring.md has the scrape job that they need.
#
# They assume three or more servers, an encrypted cluster, and the default telemetry.metrics_prefix and authority.certificate_ttl.
# - With a single server, remove LictorNoServerMayFail. In a cluster that stays unencrypted, remove LictorAcceptsPlaintext.
# - With another certificate_ttl, change two numbers of days: the 1 in LictorCertificateEnds to a third of it, and the 3 in
#   LictorCertificateNeedsRenewal to all of it.
groups:
  - name: lictor
    rules:
      - alert: LictorNoLeader
        expr: count by (datacenter) (up{job="lictor"}) unless count by (datacenter) (consul_server_isLeader{job="lictor"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No server of {{ $labels.datacenter }} says that it leads"
          description: "Without a leader, writes fail. Start the servers that are down: more than half of them must run."

      - alert: LictorWritesFail
        expr: consul_server_writes_fail{job="lictor"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes through the server {{ $labels.instance }} of {{ $labels.datacenter }} fail"
          description: "lictor health on that server says why, and what to do."

      - alert: LictorServerProblem
        expr: max by (datacenter, server, kind) (consul_server_problem{job="lictor", kind!~"no-spare|elections|expiry|outsider|stranded|consul-key|takeover-deadline"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} of {{ $labels.datacenter }} has the problem {{ $labels.kind }}"
          description: "lictor health says what it means, and what to do."

      - alert: LictorNotice
        expr: max by (datacenter, kind) (consul_server_problem{job="lictor", kind=~"no-spare|elections|expiry|outsider|stranded|consul-key|takeover-deadline"}) == 1
        for: 2m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.datacenter }} works, but is at risk: {{ $labels.kind }}"
          description: "lictor health says what it means, and what to do."

      - alert: LictorServerLost
        expr: max by (datacenter, server) (consul_members_server_lost_seconds{job="lictor"}) > 120
        labels: { severity: critical }
        annotations:
          summary: "The server {{ $labels.server }} of {{ $labels.datacenter }} has been lost for {{ $value | humanizeDuration }}"
          description: "Start it, or start a new server. If it will not come back: lictor force-leave {{ $labels.server }}"

      - alert: LictorServersDiffer
        expr: max by (datacenter, server) (consul_server_problem{job="lictor", kind="data-differs"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "Servers of {{ $labels.datacenter }} have different data: {{ $labels.server }}"
          description: "If lictor health names one server: stop it, move the folder raft out of its data_dir, and start it."

      - alert: LictorNoServerMayFail
        expr: max by (datacenter) (consul_autopilot_failure_tolerance{job="lictor"}) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} stops if one more server fails"
          description: "It needs three healthy servers. See: lictor operator autopilot state"

      - alert: LictorServerUnhealthy
        expr: max by (datacenter) (consul_autopilot_healthy{job="lictor"}) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A server of {{ $labels.datacenter }} does not keep up with the leader"
          description: "See: lictor operator autopilot state"

      - alert: LictorLeaderChanges
        expr: sum by (datacenter) (increase(consul_raft_state_leader{job="lictor"}[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.datacenter }} changes often"
          description: "Look at the processors, the disks and the network of the servers."

      - alert: LictorSlowWrites
        expr: rate(consul_raft_commitTime_sum{job="lictor"}[5m]) / rate(consul_raft_commitTime_count{job="lictor"}[5m]) > 200
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A write on {{ $labels.instance }} takes {{ $value | humanize }} ms"
          description: "Look at the disks of the servers, and at the network between them."

      - alert: LictorDataDamaged
        expr: increase(consul_raft_damage_found{job="lictor"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The server {{ $labels.instance }} has found damaged data on its disk"
          description: "It replaces that data, and its log names the file. Check the disk and the memory of the machine."

      - alert: LictorDiskFillsUp
        expr: consul_raft_disk_free{job="lictor"} < 2e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The server {{ $labels.instance }} has {{ $value | humanize }}B free for its data"
          description: "Free some space. The cluster refuses writes when the disks of most servers are full."

      - alert: LictorBackupOld
        expr: max by (datacenter) (consul_backup_age_seconds{job="lictor"} > 2 * consul_backup_interval_seconds{job="lictor"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} has had no good backup for {{ $value | humanizeDuration }}"
          description: "lictor health says why."

      - alert: LictorClientLost
        expr: max by (datacenter) (consul_members_clients_lost{job="lictor"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Client agents of {{ $labels.datacenter }} are down without having left: {{ $value }}"
          description: "lictor health names them. If one will not come back: lictor force-leave NAME"

      - alert: LictorAgentNotScraped
        expr: up{job="lictor"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus gets no metrics from {{ $labels.instance }}"
          description: "The page Targets of Prometheus has the reason."

      - alert: LictorOutOfFiles
        expr: process_open_fds{job="lictor"} / process_max_fds{job="lictor"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the files that it may open"
          description: "Find the program that opens so many connections, or raise LimitNOFILE."

      # Certificates from the cluster are valid for 3 days, and are renewed while more than one day is left.
      - alert: LictorCertificateEnds
        expr: min by (datacenter, instance) (consul_tls_certificate_days_left{job="lictor", kind=~"rpc|https"}) < 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A certificate of {{ $labels.instance }} has less than a day left"
          description: "If the agent should renew it by itself, its log says why it cannot."

      - alert: LictorCertificateNeedsRenewal
        expr: 3 < consul_tls_certificate_days_left{job="lictor", kind=~"rpc|https"} < 30
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.kind }} has {{ $value | humanize }} days left"
          description: "lictor health on that agent says whether the certificate or its CA expires, and what to do."

      - alert: LictorCAEnds
        expr: min by (datacenter) (consul_tls_certificate_days_left{job="lictor", kind="ca"}) < 90
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A CA of {{ $labels.datacenter }} has {{ $value | humanize }} days left"
          description: "If it is the cluster's own CA: lictor authority rotate"

      - alert: LictorAcceptsPlaintext
        expr: count by (datacenter) (consul_encryption_gossip_lan_posture{job="lictor"} < 3 or consul_encryption_gossip_wan_posture{job="lictor"} < 3 or consul_encryption_rpc_posture{job="lictor"} < 2 or (consul_encryption_rpc_posture{job="lictor"} < 3 and on (instance) consul_server_isLeader{job="lictor"}))
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Agents of {{ $labels.datacenter }} send or accept plaintext: {{ $value }}"
          description: "lictor encryption status names them, and the next step."

      - alert: LictorGossipRefused
        expr: sum by (datacenter, reason) (increase(consul_encryption_gossip_lan_refused{job="lictor"}[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Agents of {{ $labels.datacenter }} refuse gossip, with the reason {{ $labels.reason }}"
          description: "lictor members says who sends it: an agent with wrong settings, or a stranger."

      - alert: LictorAgentTokenUnknown
        expr: consul_acl_dead_tokens{job="lictor"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The servers do not know a token of {{ $labels.instance }}"
          description: "lictor info names it. Give the agent a new one with lictor acl set-agent-token."

      - alert: LictorReplicationFails
        expr: consul_leader_replication_acl_policies_status{job="lictor"} == 0 or consul_leader_replication_acl_tokens_status{job="lictor"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.datacenter }} gets no policies or tokens from the primary datacenter"
          description: "/v1/acl/replication has the reason."

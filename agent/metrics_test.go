package agent

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-metrics"
	"github.com/miekg/dns"
	dto "github.com/prometheus/client_model/go"

	"lictor/test/harness/expect"
)

// dashboards has the metrics that people's dashboards for Consul draw, by their kind in Prometheus: what a
// server of Consul shows at its first scrape, without those for the service mesh, for peering and for Consul
// Enterprise.
var dashboards = map[dto.MetricType]string{
	dto.MetricType_GAUGE: `agent_tls_cert_expiry autopilot_failure_tolerance autopilot_healthy cache_entries_count
		grpc_client_connections grpc_server_connections grpc_server_streams
		leader_replication_acl_policies_index leader_replication_acl_policies_status leader_replication_acl_roles_index
		leader_replication_acl_roles_status leader_replication_acl_tokens_index leader_replication_acl_tokens_status
		members_clients members_servers raft_applied_index raft_fsm_lastRestoreDuration raft_last_index raft_leader_oldestLogAge
		rpc_queries_blocking server_isLeader session_ttl_active state_kv_entries state_nodes state_service_instances state_services version
		runtime_alloc_bytes runtime_sys_bytes runtime_num_goroutines runtime_heap_objects runtime_total_gc_pause_ns`,
	dto.MetricType_COUNTER: `acl_blocked_check_deregistration acl_blocked_check_registration acl_blocked_node_registration
		acl_blocked_service_deregistration acl_blocked_service_registration acl_token_cache_hit acl_token_cache_miss
		cache_bypass cache_evict_expired cache_fetch_error cache_fetch_success
		catalog_service_not_found catalog_service_query catalog_service_query_tag catalog_service_query_tags
		client_api_catalog_datacenters client_api_catalog_deregister client_api_catalog_node_service_list client_api_catalog_node_services
		client_api_catalog_nodes client_api_catalog_register client_api_catalog_service_nodes client_api_catalog_services
		client_api_success_catalog_datacenters client_api_success_catalog_deregister client_api_success_catalog_node_service_list
		client_api_success_catalog_node_services client_api_success_catalog_nodes client_api_success_catalog_register
		client_api_success_catalog_service_nodes client_api_success_catalog_services
		client_rpc client_rpc_exceeded client_rpc_failed
		client_rpc_error_catalog_datacenters client_rpc_error_catalog_deregister client_rpc_error_catalog_node_service_list
		client_rpc_error_catalog_node_services client_rpc_error_catalog_nodes client_rpc_error_catalog_register
		client_rpc_error_catalog_service_nodes client_rpc_error_catalog_services
		dns_stale_queries grpc_client_connection_count grpc_client_request_count
		grpc_server_connection_count grpc_server_request_count grpc_server_stream_count
		raft_apply raft_state_candidate raft_state_leader rpc_accept_conn rpc_cross_dc rpc_query rpc_raft_handoff rpc_request rpc_request_error`,
	dto.MetricType_SUMMARY: `acl_ResolveToken acl_authmethod_delete acl_authmethod_upsert acl_bindingrule_delete acl_bindingrule_upsert
		acl_login acl_logout acl_policy_delete acl_policy_upsert acl_role_delete acl_role_upsert acl_token_clone acl_token_delete acl_token_upsert
		api_http catalog_deregister catalog_register dns_domain_query dns_ptr_query
		fsm_acl_authmethod fsm_acl_bindingrule fsm_acl_policy fsm_acl_token fsm_autopilot fsm_coordinate_batch_update fsm_deregister fsm_kvs
		fsm_persist fsm_prepared_query fsm_register fsm_session fsm_tombstone fsm_txn
		kvs_apply leader_barrier leader_reapTombstones leader_reconcile leader_reconcileMember
		prepared_query_apply prepared_query_execute prepared_query_execute_remote prepared_query_explain
		raft_commitTime raft_leader_lastContact raft_rpc_installSnapshot raft_snapshot_persist rpc_consistentRead
		session_apply session_renew session_ttl_invalidate txn_apply txn_read`,
}

// seldom has the metrics that a single healthy server does not report within the test.
const seldom = `agent_tls_cert_expiry acl_blocked_check_deregistration acl_blocked_check_registration acl_blocked_node_registration
	acl_blocked_service_deregistration acl_blocked_service_registration acl_login acl_logout acl_bindingrule_delete acl_bindingrule_upsert
	cache_evict_expired cache_bypass cache_fetch_error client_rpc client_rpc_exceeded client_rpc_failed
	client_rpc_error_catalog_datacenters client_rpc_error_catalog_deregister client_rpc_error_catalog_node_service_list
	client_rpc_error_catalog_node_services client_rpc_error_catalog_nodes client_rpc_error_catalog_register
	client_rpc_error_catalog_service_nodes client_rpc_error_catalog_services dns_stale_queries
	grpc_client_connection_count grpc_client_connections grpc_client_request_count grpc_server_connection_count grpc_server_request_count grpc_server_stream_count
	fsm_acl_bindingrule fsm_coordinate_batch_update fsm_tombstone leader_reapTombstones
	leader_replication_acl_policies_index leader_replication_acl_policies_status leader_replication_acl_roles_index
	leader_replication_acl_roles_status leader_replication_acl_tokens_index leader_replication_acl_tokens_status
	prepared_query_execute_remote raft_fsm_lastRestoreDuration raft_leader_lastContact raft_rpc_installSnapshot
	rpc_accept_conn rpc_cross_dc rpc_queries_blocking rpc_raft_handoff rpc_request rpc_request_error session_ttl_invalidate`

// The metrics of Consul are there from the first scrape on, and something reports them. This test does not run
// in parallel with others, because all agents of a process share the metrics.
func TestDashboardsHaveTheirMetrics(t *testing.T) {
	const secret = "11111111-2222-4333-8444-555555555555"
	n := startNode(t, true, keys{
		"acl":       keys{"enabled": true, "default_policy": "allow", "tokens": keys{"initial_management": secret}},
		"telemetry": keys{"prometheus_retention_time": "1m"},
	})
	families, err := n.metrics.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	kinds := map[string]dto.MetricType{}
	for _, f := range families {
		kinds[f.GetName()] = f.GetType()
	}
	if _, ok := kinds["process_resident_memory_bytes"]; !ok {
		t.Error("nothing about the process")
	}
	for kind, names := range dashboards {
		for name := range strings.FieldsSeq(names) {
			if got, ok := kinds["consul_"+name]; !ok || got != kind {
				t.Errorf("the first scrape has %s: %t, as a %s, want a %s", name, ok, got, kind)
			}
		}
	}

	missing := map[string]bool{}
	for _, names := range dashboards {
		for name := range strings.FieldsSeq(names) {
			missing[name] = true
		}
	}
	for name := range strings.FieldsSeq(seldom) {
		delete(missing, name)
	}
	seen := func(key string) {
		key = strings.NewReplacer(".", "_", "-", "_").Replace(strings.TrimPrefix(key, "consul."))
		delete(missing, key)
		for name := range missing { // gauges have the name of this machine first
			if strings.HasSuffix(key, "_"+name) {
				delete(missing, name)
			}
		}
	}
	useEverything(t, n, secret)
	defer func() {
		if len(missing) > 0 {
			t.Errorf("nothing reports %q", slices.Sorted(maps.Keys(missing)))
		}
	}()
	expect.Eventually(t, "all metrics are reported", func() bool {
		for _, name := range reportedMetrics(t, n) {
			seen(name)
		}
		return len(missing) == 0
	})
}

// Prometheus drops a gauge after the retention time, unless the gauge is there from the first scrape on. So the agent must set the
// other gauges again while nothing changes, or an alert would end while its cause lasts.
func TestGaugesOutlastTheRetentionTime(t *testing.T) { // not parallel: the metrics belong to the process
	const unknownToken = "99999999-2222-4333-8444-555555555555"
	n := startNode(t, true, keys{
		"acl":       keys{"enabled": true, "default_policy": "allow", "tokens": keys{"dns": unknownToken}},
		"telemetry": keys{"disable_hostname": true},
	})
	expect.Eventually(t, "the agent finds the dead token", func() bool { return n.access.Checker.Err() != nil })
	takeGauges := func() (gauges []metrics.GaugeValue) {
		// The bubble has another date, which ends the present interval at once.
		synctest.Test(t, func(*testing.T) { gauges = n.metrics.Memory.Summary().Gauges })
		n.metrics.Memory.Summary() // begins the next interval
		return gauges
	}
	takeGauges()

	missing := map[string]float32{ // with their least values
		"consul.acl.dead_tokens":                       1,
		"consul.encryption.rpc.posture":                0,
		"consul.raft.disk_free":                        1,
		"consul.rpc.open;kind=plaintext;direction=in":  0,
		"consul.rpc.open;kind=plaintext;direction=out": 0,
	}
	defer func() {
		if len(missing) > 0 {
			t.Errorf("not set again: %q", slices.Sorted(maps.Keys(missing)))
		}
	}()
	expect.Eventually(t, "all gauges are set again", func() bool {
		for _, gauge := range takeGauges() {
			if gauge.Value >= missing[gauge.Hash] {
				delete(missing, gauge.Hash)
			}
		}
		return len(missing) == 0
	})
}

// reportedMetrics returns the names of the metrics that have got a value. Prometheus has all values since the start, and a summary in
// memory has one interval. But only the summary tells a reported 0 from a metric that was never reported.
func reportedMetrics(t *testing.T, n *node) (names []string) {
	t.Helper()
	families, err := n.metrics.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	hasValue := func(m *dto.Metric) bool {
		return m.GetGauge().GetValue() > 0 || m.GetCounter().GetValue() > 0 || m.GetSummary().GetSampleCount() > 0
	}
	for _, f := range families {
		if name, ours := strings.CutPrefix(f.GetName(), "consul_"); ours && slices.ContainsFunc(f.GetMetric(), hasValue) {
			names = append(names, name)
		}
	}
	readSummary := func(*testing.T) {
		summary := n.metrics.Memory.Summary()
		for _, counter := range summary.Counters {
			names = append(names, counter.Name)
		}
		for _, gauge := range summary.Gauges {
			names = append(names, gauge.Name)
		}
	}
	readSummary(t)
	synctest.Test(t, readSummary) // the bubble has another date, which ends the present interval at once
	return names
}

// useEverything uses the agent in all the ways that its metrics measure.
func useEverything(t *testing.T, n *node, secret string) {
	t.Helper()
	c, err := api.NewClient(&api.Config{Address: n.ip + ":8500", Token: secret})
	if err != nil {
		t.Fatal(err)
	}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	expect.Eventually(t, "the server accepts a write", func() bool {
		_, err := c.KV().Put(&api.KVPair{Key: "a"}, nil)
		return err == nil
	})
	expect.Eventually(t, "the leader has registered the node's serfHealth, which a session needs", func() bool {
		checks, _, err := c.Health().Node(n.cfg.Load().Node.Name, nil)
		return err == nil && slices.ContainsFunc(checks, func(check *api.HealthCheck) bool { return check.CheckID == "serfHealth" })
	})
	first := func(v any, _ any, err error) (any, error) { return v, err }
	must(first(c.KV().Get("a", &api.QueryOptions{RequireConsistent: true})))
	for _, verb := range []api.KVOp{api.KVSet, api.KVGet} {
		_, _, _, err := c.KV().Txn(api.KVTxnOps{{Verb: verb, Key: "a"}}, nil)
		must(nil, err)
	}
	must(c.Catalog().Register(&api.CatalogRegistration{Node: "m", Address: "10.0.0.1", Service: &api.AgentService{Service: "web"}}, nil))
	must(first(c.Catalog().Service("web", "tag", nil)))
	must(first(c.Catalog().Services(&api.QueryOptions{UseCache: true})))
	must(first(c.Catalog().Nodes(nil)))
	must(first(c.Catalog().Node("m", nil)))
	must(first(c.Catalog().NodeServiceList("m", nil)))
	must(c.Catalog().Datacenters())
	must(c.Catalog().Deregister(&api.CatalogDeregistration{Node: "m"}, nil))

	session, _, err := c.Session().Create(&api.SessionEntry{TTL: "10s"}, nil)
	must(nil, err)
	must(first(c.Session().Renew(session, nil)))
	must(c.Session().Destroy(session, nil))
	query, _, err := c.PreparedQuery().Create(&api.PreparedQueryDefinition{Name: "q", Service: api.ServiceQuery{Service: "consul"}}, nil)
	must(nil, err)
	must(first(c.PreparedQuery().Execute(query, nil)))
	must(c.Raw().Query("/v1/query/"+query+"/explain", &map[string]any{}, nil))

	policy, _, err := c.ACL().PolicyCreate(&api.ACLPolicy{Name: "p"}, nil)
	must(nil, err)
	role, _, err := c.ACL().RoleCreate(&api.ACLRole{Name: "r", Policies: []*api.ACLLink{{ID: policy.ID}}}, nil)
	must(nil, err)
	token, _, err := c.ACL().TokenCreate(&api.ACLToken{}, nil)
	must(nil, err)
	must(first(c.ACL().TokenClone(token.AccessorID, "copy", nil)))
	must(c.ACL().TokenDelete(token.AccessorID, nil))
	must(c.ACL().RoleDelete(role.ID, nil))
	must(c.ACL().PolicyDelete(policy.ID, nil))
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(nil, err)
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	must(nil, err)
	publicKey := string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}))
	must(first(c.ACL().AuthMethodCreate(&api.ACLAuthMethod{Name: "m", Type: "jwt", Config: map[string]any{"JWTValidationPubKeys": []string{publicKey}}}, nil)))
	must(c.ACL().AuthMethodDelete("m", nil))

	for _, name := range []string{"n.node.consul.", "1.0.0.10.in-addr.arpa."} {
		must(first((&dns.Client{Timeout: 10 * time.Second}).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), n.ip+":8600")))
	}
	archive, _, err := c.Snapshot().Save(nil)
	must(nil, err)
	archive.Close()
}

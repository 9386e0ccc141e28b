package limits

import (
	"time"

	"lictor/internal/limit"
)

// table has every limit that a user can meet. Each subject is a table in docs/: run "make docs" after a change.
var table = []subject{
	{"requests", []row{
		{
			id:   limit.HeaderSize,
			name: "request header, including the URL", limit: "%s (`http_config.max_header_bytes`)", above: "431",
			figures: []figure{size("agent/httpapi/listener.maxHeaderBytes").stores((*cluster).headers)},
		},
		{
			id:   limit.URLParameters,
			name: "URL parameters", limit: "%s", above: "400",
			figures: []figure{count("agent/httpapi.maxParams").storesNothing((*cluster).parameters)},
		},
		{
			id:   limit.BodySize,
			name: "request body", limit: "%s (`limits.http_max_request_body_size`), except snapshots",
			above:      "413, or 403 for a read-only token",
			figures:    []figure{size("agent/httpapi.maxBodyBytes").raised().stores((*cluster).bodies)},
			alsoCovers: []string{"agent/httpapi.maxReportBytes"}, // before the outputs of checks are cut
		},
		{
			id:    limit.CallSize,
			name:  "request from an agent to a server",
			limit: "%s and %s values (about 1500 health checks). Both grow with the size settings",
			above: "413",
			figures: []figure{
				size("agent/server.minBody").stores((*cluster).largeCalls),
				count("rpc/internal/codec.maxElements").storesNothing((*cluster).elementsOfCalls),
			},
		},
		{
			id:   limit.CallSize,
			name: "cluster management request, or login", limit: "%s", above: "413",
			figures: []figure{size("rpc/server.ShortBody").storesNothing((*cluster).shortCalls)},
		},
		{
			id:    limit.ResponseSize,
			name:  "server response, or transaction result",
			limit: "1/16 of the memory, from %s to %s (`limits.max_response_size`)", above: "413. `kv export` reads in parts",
			figures:    []figure{size("rpc/wire.DefaultResponseLimit"), size("internal/memory.maxForRequests").dividedBy(4)},
			alsoCovers: []string{"agent/httpapi/views.maxStreamBytes"},
			testedBy: []string{
				"test/api/responses_test.go:TestResponsesThatRepeatStoredData", "test/api/responses_test.go:TestKeysBeyondTheResponseLimit",
			},
		},
		{
			id:   limit.LargeResponses,
			name: "concurrent server responses", limit: "large ones share `limits.max_response_size`",
			above: "429, after 8 seconds", testedBy: []string{"rpc/server/reply_test.go:TestLargeRepliesTakeTurns"},
		},
		{
			id:   limit.HTTPConnsPerClient,
			name: "API connections from one address", limit: "%s (`limits.http_max_conns_per_client`)",
			above:   "429. Local operators get 16 more",
			figures: []figure{literal(200).named("http_max_conns_per_client").storesNothing((*cluster).apiConnections)},
		},
		{
			id:   limit.RPCConnsPerClient,
			name: "RPC connections from one address", limit: "%s (`limits.rpc_max_conns_per_client`)",
			above:   "the oldest unused one is closed, or else the new one",
			figures: []figure{literal(100).cut().storesNothing((*cluster).serverConnections)},
		},
		{
			id:   limit.RequestLimits,
			name: "requests per second", limit: "[none by default](#requests-per-second)", above: "429 or 503",
			testedBy: []string{"agent/server/call/limits_test.go:TestRequestLimits", "agent/server/call/limits_test.go:TestEveryWriteIsLimited"},
		},
		{
			id:   limit.RPCRate,
			name: "calls per second from an agent", limit: "none by default (`limits.rpc_rate`)", above: "429",
			testedBy: []string{"rpc/rpc_test.go:TestRateLimit"},
		},
		{
			id:   limit.Memory,
			name: "memory for requests and responses", limit: "[see below](#memory)", above: "429, after up to 30 seconds",
			testedBy: []string{
				"agent/httpapi/turns_test.go:TestLargeRequestsTakeTurns", "rpc/budget_test.go:TestLevelsOfTheBudget",
				"rpc/server/reply_test.go:TestRepliesWaitForMemory",
			},
		},
	}},

	{"connections", []row{
		{
			id:   limit.Connections,
			name: "connections on all ports", limit: "7/8 of the open files. While [memory is short](#memory), 4096 per GiB",
			above:    "an idle one is closed, or else the new one gets 429",
			testedBy: []string{"internal/limit/connlimit/conns_test.go:TestFullConns", "agent/httpapi/connections_test.go:TestRoomForConnections"},
		},
		{
			id:   limit.Calls,
			name: "calls that share a connection: RPC, and HTTP/2", limit: "while memory is short, about 10,900 per GiB", above: "429",
			alsoCovers: []string{"agent/httpapi/listener.maxRefusals"},
			testedBy:   []string{"rpc/server/streams_test.go:TestWhenCallsRunShort", "agent/httpapi/connections_test.go:TestRoomForBlockingQueries"},
		},
		{
			id:   limit.RPCPendingConns,
			name: "RPC connections without a request yet", limit: "%s, or %s for each address if that is more",
			above:   "the address with the most loses its oldest",
			figures: []figure{literal(512), count("rpc/server.protectedPending")}, alsoCovers: []string{"rpc/server.maxCandidates"},
			testedBy: []string{"rpc/server/admit_test.go:TestSilentConnectionsMakeRoom", "test/hostile/inputs_test.go:TestConnectionCaps"},
		},
		{
			id:   limit.GossipStreams,
			name: "gossip streams of a pool", limit: "%s from members, and as many from others", above: "the address with the most loses its oldest",
			figures: []figure{count("gossip.maxStreams")}, testedBy: []string{"gossip/admit_test.go:TestStreamsOfNonMembers"},
		},
		{
			id:   limit.GossipBytes,
			name: "incomplete gossip messages of a pool", limit: "1/16 of the memory, from %s to %s. One address can use up to a fifth",
			above: "the stream is closed", figures: []figure{size("internal/memory.minForGossip"), size("gossip.maxBuffered")},
			testedBy: []string{"gossip/reconfigure_test.go:TestAnnouncedLengths"},
		},
		{
			name: "source addresses of an agent [without a certificate](#callers-behind-nat)", limit: "%s besides its advertised one",
			above: "a new one replaces the oldest", figures: []figure{count("agent/members/calleraddr.maxCallerAddrs")},
			testedBy: []string{"agent/members/calleraddr/calleraddr_test.go:TestCallerAddrs"},
		},
	}},

	{"timeouts", []row{
		{
			id:   limit.HTTPSHandshakeTimeout,
			name: "HTTPS handshake", limit: "%s seconds (`limits.https_handshake_timeout`)", above: "closed",
			figures:  []figure{in(time.Second, "agent/httpapi/listener.DefaultHandshakeTimeout")},
			testedBy: []string{"agent/httpapi/connections_test.go:TestTimeoutsAreReported"},
		},
		{
			id:   limit.HTTPHeaderTimeout,
			name: "sending a request header", limit: "%s seconds (`http_config.read_header_timeout`)", above: "closed",
			figures:  []figure{in(time.Second, "agent/httpapi/listener.headerTimeout")},
			testedBy: []string{"agent/httpapi/stall_test.go:TestHeaderAndIdleTimeouts"},
		},
		{
			id:   limit.HTTPStall,
			name: "sending a body other than a snapshot, or reading 64 KiB of a response", limit: "%s seconds", above: "400, or closed",
			figures:  []figure{in(time.Second, "agent/httpapi.stallTimeout")},
			testedBy: []string{"agent/httpapi/connections_test.go:TestTimeoutsAreReported"},
		},
		{
			name: "idle HTTP connection", limit: "%s minutes (`http_config.idle_timeout`)", above: "closed",
			figures:  []figure{in(time.Minute, "agent/httpapi/listener.idleTimeout")},
			testedBy: []string{"agent/httpapi/stall_test.go:TestHeaderAndIdleTimeouts"},
		},
		{
			id:   limit.RPCHandshakeTimeout,
			name: "RPC handshake and first request", limit: "5 seconds (`limits.rpc_handshake_timeout`)", above: "closed",
			testedBy: []string{"rpc/server/streams_test.go:TestTimeoutsAreReported"},
		},
		{
			id:   limit.RPCHandshakes,
			name: "RPC handshake that waits for a processor", limit: "%s seconds", above: "closed, and the agent tries again",
			figures:  []figure{in(time.Second, "rpc/server.maxPermitWait")},
			testedBy: []string{"rpc/server/admit_groups_test.go:TestAHandshakeGivesUpItsWait"},
		},
		{
			id:   limit.RPCStall,
			name: "sending an RPC request, or reading 1 MiB of a response", limit: "10 seconds", above: "closed",
			testedBy: []string{"rpc/server/streams_test.go:TestTimeoutsAreReported"},
		},
		{
			id:   limit.RPCStall,
			name: "unread requests, or unclosed streams, of an RPC connection", limit: "%s, or %s streams, for 10 seconds", above: "closed",
			figures: []figure{size("rpc/server.maxUnread"), count("rpc/server.maxUncountedStreams")},
			testedBy: []string{
				"rpc/server/memory_test.go:TestRequestsThatNobodyReads", "rpc/server/streams_test.go:TestStreamsThatThePeerDoesNotClose",
			},
		},
		{
			name: "idle RPC connection that carries one call at a time", limit: "60 seconds", above: "closed",
			testedBy: []string{"rpc/server/streams_test.go:TestTimeoutsAreReported"},
		},
	}},

	{"data", []row{
		{
			id:   limit.ValueSize,
			name: "key value", limit: "%s (`limits.kv_max_value_size`)", above: "413",
			figures:    []figure{literal(512 << 10).inBytes().raised().stores((*cluster).values)},
			alsoCovers: []string{"agent/server/consensus.maxEntrySize"}, // if the setting is 64 MiB or more
			testedBy:   []string{"agent/server/consensus/node_test.go:TestACommandThatTheLogCouldNotHoldIsRefused"},
		},
		{
			id:   limit.TxnSize,
			name: "transaction", limit: "%s (`limits.txn_max_req_len`)", above: "413",
			figures: []figure{literal(512 << 10).inBytes().raised().stores((*cluster).transactions)},
		},
		{
			id:   limit.TxnOperations,
			name: "operations in a transaction", limit: "%s", above: "413",
			figures: []figure{count("agent/httpapi/data.maxTxnOps", "agent/server/data.maxTxnOps", "agent/ui.maxOps").stores((*cluster).operations)},
		},
		{
			id:   limit.TxnOperations,
			name: "keys that a transaction lists more than once", limit: "%s", above: "409",
			figures:    []figure{count("agent/server/state.MaxRelistedKeys").storesNothing((*cluster).relistedKeys)},
			alsoCovers: []string{"agent/server/state.maxTxnResults"},
		},
		{
			id:   limit.SessionTTL,
			name: "session TTL", limit: "%s hours", above: "500",
			figures: []figure{in(time.Hour, "agent/server/data.sessionTTLMax").named("24h0m0s").stores((*cluster).sessionTTLs)},
		},
		{
			id:   limit.NameLength,
			name: "node name", limit: "%s characters", above: "400",
			figures: []figure{count("rpc/wire.MaxNodeName").stores((*cluster).nodeNames)},
		},
		{
			id:   limit.Metadata,
			name: "service or node metadata", limit: "%s pairs, with names of %s and values of %s",
			above: "400. In a file, the pair is omitted",
			figures: []figure{
				count("rpc/wire.MaxMetaPairs").stores((*cluster).metaPairs),
				size("rpc/wire.MaxMetaName").stores((*cluster).metaNames),
				size("rpc/wire.MaxMetaValue").stores((*cluster).metaValues),
			},
			alsoCovers: []string{"rpc/wire.maxReservedPairs"},
		},
		{
			id:   limit.Nesting,
			name: "nesting in a service's `Proxy`", limit: "%s levels", above: "refused",
			figures: []figure{count("rpc/wire.maxFreeFormDepth").stores((*cluster).proxySettings)},
		},
		{
			name: "check output", limit: "%s (`check_output_max_size`)", above: "the end is kept",
			figures: []figure{size("agent/services/checks.DefaultMaxOutput").cut().stores((*cluster).outputs)},
		},
		{
			id:   limit.UserEvent,
			name: "user event", limit: "%s with its name and filters", above: "500. Consul relays about 400 bytes between datacenters",
			figures: []figure{size("agent/members/userevents.maxSize").storesNothing((*cluster).events)},
		},
		{
			id:   limit.PreparedQuery,
			name: "prepared query", limit: "%s, and %s for `Template.Regexp`", above: "413",
			figures: []figure{
				size("agent/server/data.maxPreparedQuery", "agent/server/data/template.maxGenerated").stores((*cluster).largeQueries),
				size("agent/server/data/template.maxRegexp").stores((*cluster).longTemplates),
			},
		},
		{
			id:   limit.NameLength,
			name: "prepared query name", limit: "%s", above: "500",
			figures: []figure{size("agent/server/data/template.MaxName").stores((*cluster).queryNames)},
		},
	}},

	{"expressions", []row{
		{
			id:   limit.Filter,
			name: "filter, or binding rule selector", limit: "%s, and %s levels of parentheses or %s with `not`", above: "refused",
			figures: []figure{
				size("rpc/wire/filter.MaxLength").stores((*cluster).longExpressions),
				literal(6).named("six levels").stores((*cluster).parentheses),
				literal(5).named("five with").stores((*cluster).negatedParentheses),
			},
			alsoCovers: []string{"rpc/wire/filter.maxFilterSteps"},
		},
		{
			id:   limit.Filter,
			name: "filter run time", limit: "%s seconds", above: "400",
			figures:  []figure{in(time.Second, "rpc/wire/filter.maxFilterTime")},
			testedBy: []string{"rpc/wire/filter/time_test.go:TestAFilterHasABoundForItsTime"},
		},
		{
			id:   limit.Regexps,
			name: "regular expressions in one request", limit: "%s classes such as `\\pL`, and about %s characters repeated with `{}`", above: "refused",
			figures: []figure{
				count("rpc/wire/parselimit.maxWideClasses").stores((*cluster).wideClasses),
				count("rpc/wire/parselimit.maxRepeated").stores((*cluster).repetitions),
			},
		},
		{
			id:   limit.Regexps,
			name: "`Template.Regexp`", limit: "about %s characters repeated with `{}`", above: "500",
			figures: []figure{count("agent/server/data/template.maxRepeated").stores((*cluster).repetitionsInTemplates)},
		},
		{
			id:   limit.Nesting,
			name: "nesting in JSON, HCL, filters and regular expressions", limit: "%s levels", above: "refused",
			figures: []figure{count("rpc/wire/parselimit.MaxDepth", "rpc/internal/codec.MaxDepth").storesNothing((*cluster).nesting)},
		},
	}},

	{"security", []row{
		{
			id:   limit.PolicySize,
			name: "policy rules", limit: "the request body limit, and at most %s", above: "refused",
			figures: []figure{size("agent/acl.maxSize").behindRaisedLimits().stores((*cluster).policies)},
		},
		{
			id:   limit.NameLength,
			name: "policy name", limit: "%s characters", above: "refused",
			figures: []figure{literal(128).stores((*cluster).policyNames)},
		},
		{
			id:   limit.NameLength,
			name: "role, auth method or identity name", limit: "%s characters", above: "refused",
			figures: []figure{literal(256).stores((*cluster).roleNames)},
		},
		{
			id:   limit.LoginSize,
			name: "login or `auto_config` credential", limit: "%s, and %s for a login's `Meta`", above: "refused",
			figures: []figure{
				size("agent/acl/issuer.maxTokenBytes", "agent/acl/login.maxAccountJWT").storesNothing((*cluster).loginTokens),
				size("agent/server/access.maxLoginMeta").stores((*cluster).loginMeta),
			},
		},
		{
			name: "token secret that an agent looks up", limit: "%s. A longer one counts as unknown", above: "refused",
			figures:  []figure{size("agent/acl/tokens.maxSecret")},
			testedBy: []string{"agent/acl/guard/guard_test.go:TestLongSecretsAreNotLookedUp"},
		},
		{
			name: "concurrent lookups of tokens that are new to an agent", limit: "%s. Further ones wait, and cached tokens do not", above: "refused",
			figures: []figure{count("agent/acl.MaxLookups")},
			testedBy: []string{
				"agent/acl/tokens/flood_test.go:TestFloodOfUnknownTokens", "agent/server/access/flood_test.go:TestWhoWaitsForALookupSlot",
			},
		},
		{
			id:   limit.TokenLookups,
			name: "waiting for such a lookup at a server of a secondary datacenter", limit: "%s seconds",
			above:   "refused",
			figures: []figure{in(time.Second, "agent/server/access.maxSlotWait")},
			testedBy: []string{
				"agent/server/access/flood_test.go:TestTheWaitForALookupSlotEnds", "agent/server/access/flood_test.go:TestFloodWhileThePrimaryHangs",
			},
		},
		{
			id:   limit.UILogins,
			name: "logins to the web UI at one agent", limit: "%s. A further one replaces the one that is least in use", above: "refused",
			figures: []figure{count("agent/ui.maxSessions")}, testedBy: []string{"agent/ui/ui_test.go:TestSessionsEnd"},
		},
		{
			id:   limit.LocalRPCConns,
			name: "connections to the local RPC", limit: "%s, and half of them for ordinary users. An idle one is closed after %s minutes",
			above:   "refused",
			figures: []figure{count("agent/localrpc.maxConns"), in(time.Minute, "agent/localrpc.idleTimeout")},
			testedBy: []string{
				"agent/localrpc/hostile_test.go:TestConnectionLimit", "agent/localrpc/hostile_test.go:TestWithoutTheKeyOnlyHalfOfThePlaces",
			},
		},
		{
			id:   limit.LocalRPCRequests,
			name: "requests on such a connection", limit: "%s each, and %s open streams", above: "refused",
			figures:  []figure{size("agent/localrpc.requestBytes"), count("agent/localrpc.maxStreams")},
			testedBy: []string{"agent/localrpc/hostile_test.go:TestHostileCallers", "agent/localrpc/hostile_test.go:TestStreamLimit"},
		},
		{
			id:   limit.JoinTokens,
			name: "join tokens", limit: "%s at a time, each for %s agents and %s days", above: "refused",
			figures: []figure{
				count("agent/server/state.maxJoinTokens"),
				count("agent/server/trust/certificates.maxJoinTokenUse").storesNothing((*cluster).joinTokenUses), // a restore ends them
				in(24*time.Hour, "agent/server/trust/certificates.maxJoinTokenTTL").storesNothing((*cluster).joinTokenDays),
			},
			testedBy: []string{"agent/server/state/jointoken_test.go:TestEndedJoinTokensAreRemoved"},
		},
		{
			id:   limit.GossipKeys,
			name: "gossip keys", limit: "%s", above: "refused",
			figures:    []figure{count("gossip.maxKeys").storesNothing((*cluster).gossipKeys)},
			alsoCovers: []string{"gossip.maxKeyringBytes"},
		},
		{
			id:   limit.AreaAddresses,
			name: "addresses to join a network area", limit: "%s", above: "refused",
			figures: []figure{count("agent/server/cluster.maxJoinAddrs").stores((*cluster).areaAddresses)},
		},
	}},

	{"files", []row{
		{
			name: "configuration file", limit: "%s", above: "refused",
			figures:  []figure{size("agent/config.maxFileBytes").storesNothing((*cluster).configurationFiles)},
			testedBy: []string{"agent/config/proportion_test.go:TestLoadingIsInProportionToTheFile"},
		},
		{
			name: "PEM file", limit: "%s and %s certificates", above: "refused",
			figures: []figure{
				size("tlsutil.maxBundleBytes").storesNothing((*cluster).largeBundles),
				count("tlsutil.maxBundleCerts").storesNothing((*cluster).longBundles),
			},
		},
		{
			name: "token or key file for a command", limit: "%s", above: "refused",
			figures: []figure{size("command/cli.MaxSecretFile").storesNothing((*cluster).tokenFiles)},
		},
		{
			id:    limit.RestoreSize,
			name:  "state to restore from a snapshot",
			limit: "%s/5 of every server's free memory, and 1/%s of the leader's free disk. At most %s, or the leader's memory if that is more",
			above: "refused",
			figures: []figure{
				count("internal/memory.keptFifths"), count("agent/server/snapshots.copiesOnDisk"), size("agent/server/snapshots.minStateLimit"),
			},
			testedBy: []string{
				"test/hostile/restore_test.go:TestRestoreStaysWithinTheMemory",
				"agent/server/snapshots/room_test.go:TestEveryServerNeedsMemoryForARestore",
				"agent/server/snapshots/room_test.go:TestAnAbsurdStateIsRefusedBeforeItArrives",
				"agent/server/snapshots/archive/archive_test.go:TestAStateMayNotFillTheDisk",
			},
		},
		{
			id:   limit.FreeDisk,
			name: "free disk of the servers", limit: "room for the next snapshot and log files (`raft_min_free_disk_mb`)", above: "507 for writes",
			testedBy: []string{"agent/server/consensus/storage/diskspace_test.go:TestDiskPressure"},
		},
		{
			id:   limit.AuditLog,
			name: "an enforced [audit log](../guides/audit.md)", limit: "must be writable", above: "503 for every request",
			testedBy: []string{"test/access/audit_log_test.go:TestAuditLogHasEveryAuthor"},
		},
		{
			id:   limit.SnapshotSaves,
			name: "concurrent snapshot saves", limit: "%s", above: "the slowest one is ended",
			figures:  []figure{count("agent/server/snapshots.maxSaves")},
			testedBy: []string{"agent/server/snapshots/snapshot_test.go:TestSlowReadersOfSnapshots"},
		},
	}},

	{"dns", []row{
		{
			id:   limit.DNSChain,
			name: "CNAME chain", limit: "%s aliases in the catalog; %s records from a recursor, or %s without EDNS", above: "the chain ends there",
			figures: []figure{
				count("agent/dns.maxZoneNames").cut().stores((*cluster).aliases),
				count("agent/dns.maxChainEDNS"), count("agent/dns.maxChainNoEDNS"),
			},
			testedBy: []string{"agent/dns/chain_test.go:TestChainsEnd", "agent/dns/chain_test.go:TestChains"},
		},
		{
			id:   limit.DNSRecords,
			name: "records in an answer", limit: "%s addresses or %s SRV records, and [fewer over UDP](dns.md#sizes)", above: "instances are omitted",
			figures:    []figure{count("agent/dns.maxAnswers"), count("agent/dns.maxSRVAnswers")},
			alsoCovers: []string{"agent/dns.maxSmallUDPAnswers", "agent/dns.maxUDP", "agent/dns.maxTCP"},
			testedBy:   []string{"agent/dns/fit_test.go:TestAnswerSizes"},
		},
		{
			id:       limit.DNSPublicBytes,
			name:     "UDP answers to [public addresses](dns.md#sizes)",
			limit:    "%s times the query size, plus %s a second for each /24 or /56 network, and %s for all",
			above:    "an empty answer with the TC flag",
			figures:  []figure{count("agent/dns.freeFactor"), size("agent/dns.excessRate"), size("agent/dns.allExcessRate")},
			testedBy: []string{"agent/dns/guard_test.go:TestNetworkBudget", "agent/dns/site_test.go:TestOnlyPublicAddressesHaveABudget"},
		},
		{
			id:   limit.DNSPending,
			name: "pending queries", limit: "an eighth of the [memory](#memory), from 32 to 512 MiB, at about %s each",
			above:    "SERVFAIL for the oldest query. A destination with a quarter of that memory loses its new query instead, and the recursors their oldest",
			figures:  []figure{size("agent/dns.placeBytes")},
			testedBy: []string{"agent/dns/waiting_test.go:TestWhatHangsHoldsUpOnlyItself", "test/api/dns/flood_test.go:TestFloods"},
		},
		{
			id:    limit.DNSPending,
			name:  "calls at once",
			limit: "%s for this datacenter, %s for each other one or prepared query, %s reverse lookups at Consul servers",
			above: "queries wait their turn, and get SERVFAIL if it does not come",
			figures: []figure{
				count("agent/dns.maxLookups"), count("agent/dns.maxRemoteLookups"), count("agent/dns.maxScans"),
			},
			testedBy: []string{"agent/dns/waiting_test.go:TestEveryCallerMaySendABurst"},
		},
		{
			id:   limit.Connections,
			name: "queries to recursors", limit: "each counts as an idle [connection](#connections)",
			above:    "SERVFAIL for the oldest query, or for the new one if all connections are busy",
			testedBy: []string{"agent/dns/sockets_test.go:TestDeadDomain", "agent/dns/sockets_test.go:TestOldestQuestionYields"},
		},
		{
			id:   limit.DNSTargetTime,
			name: "looking up the host names in an SRV answer", limit: "%s s", above: "their addresses are omitted",
			figures:  []figure{in(time.Second, "agent/dns.chaseTimeout")},
			testedBy: []string{"agent/dns/srv_test.go:TestSRVWithTargetsThatHang"},
		},
	}},
	{"caches", []row{
		{
			id:   limit.DNSCache,
			name: "DNS answers", limit: "1/32 of the memory, up to %s", above: "the least recently used entry is evicted",
			figures:  []figure{size("internal/memory.maxForCaches").dividedBy(4)},
			testedBy: []string{"agent/dns/outage_test.go:TestCacheStaysWithinItsMemory"},
		},
		{
			id:   limit.HTTPCache,
			name: "responses for `?cached`", limit: "1/32 of the memory, up to %s. As much again for streamed services",
			above:    "the least recently used entry is evicted",
			figures:  []figure{size("internal/memory.maxForCaches").dividedBy(4)},
			testedBy: []string{"agent/httpapi/outage_test.go:TestCacheStaysWithinItsMemory"},
		},
		{
			id:   limit.CertificateCache,
			name: "service certificates", limit: "1/128 of the memory, up to %s",
			above:    "the least recently used one is evicted",
			figures:  []figure{size("internal/memory.maxForCaches").dividedBy(16)},
			testedBy: []string{"agent/httpapi/trust/leaf/leaf_test.go:TestMemoryOfCertificatesIsLimited"},
		},
	}},

	{"background", []row{
		{
			name: "callers who watch one path", limit: "%s", above: "each further change reaches them up to a second later",
			figures:  []figure{count("agent/httpapi/reads.SmallGroup")},
			testedBy: []string{"agent/httpapi/pacing_test.go:TestLargeGroupsArePaced"},
		},
		{
			name: "silence of a server", limit: "%s second", above: "calls move to another server",
			figures:  []figure{in(time.Second, "rpc/client.silentAfter")},
			testedBy: []string{"rpc/client/silencetest/silence_test.go:TestEveryWaitLeavesASilentServer"},
		},
		{
			name: "silence of a datacenter in a prepared query", limit: "1 second, and 7 for all", above: "the next datacenter is asked too",
			testedBy: []string{"agent/server/data/preparedquery_test.go:TestFailoverPassesWhoHangs"},
		},
		{
			name:  "silence of the servers about a token",
			limit: "%s second if cached permissions apply, %s if everything is allowed, or else %s", above: "`acl.down_policy` applies",
			figures: []figure{
				in(time.Second, "agent/acl/tokens.cachedRightsWait"), in(time.Second, "agent/acl/tokens.permitWait"),
				in(time.Second, "agent/acl/tokens.askTimeout"),
			},
			testedBy: []string{"agent/acl/tokens/resolver_test.go:TestDownPolicy"},
		},
		{
			name: "silence of the primary datacenter about a token that is not replicated yet", limit: "%s seconds",
			above:    "the token counts as unknown",
			figures:  []figure{in(time.Second, "agent/server/access.primaryTimeout")},
			testedBy: []string{"agent/server/access/datacenters_test.go:TestUnknownTokenWhileThePrimaryHangs"},
		},
		{
			name: "requests for the keys of a JWT issuer", limit: "%s at once, then one per %s second", above: "a login with a new key fails",
			figures:  []figure{count("agent/acl/issuer.requestBurst"), in(time.Second, "agent/acl/issuer.requestInterval")},
			testedBy: []string{"agent/acl/issuer/client_test.go:TestRequestsToTheIssuerAreLimited"},
		},
		{
			name: "concurrent requests of a Kubernetes auth method", limit: "%s", above: "further logins wait",
			figures:  []figure{count("agent/acl/login.maxReviews")},
			testedBy: []string{"agent/acl/login/reviews_test.go:TestTokenReviewsWaitTheirTurn"},
		},
		{
			name: "writes whose IDs a server remembers", limit: "at least %s", above: "an older write is not sent again, and fails",
			figures:  []figure{count("agent/server/fsm.generationWrites")},
			testedBy: []string{"agent/server/fsm/recent_internal_test.go:TestRecentWritesKnowWhatTheyForget"},
		},
		{
			name: "redirects of an HTTP check", limit: "%s", above: "the check is critical",
			figures:  []figure{count("agent/services/checks.maxRedirects")},
			testedBy: []string{"agent/services/checks/check_test.go:TestRedirectToAnotherAddress"},
		},
		{
			name: "page that an HTTP check must have read at its timeout", limit: "%s, or all of it", above: "the status code decides",
			figures:  []figure{size("agent/services/checks.largePage")},
			testedBy: []string{"agent/services/checks/large_test.go:TestLargePages"},
		},
		{
			name: "user events that an agent keeps", limit: "%s", above: "the oldest is dropped",
			figures:  []figure{count("agent/members/userevents.maxEvents")},
			testedBy: []string{"agent/members/userevents/userevents_test.go:TestEventRingKeepsTheLast"},
		},
		{
			name: "gossip tags of an agent", limit: "512 bytes", above: "optional tags are omitted",
			testedBy: []string{"agent/members/tags_test.go:TestFitsTags"},
		},
		{
			name: "log lines that wait for an output", limit: "%s", above: "dropped, and counted in `agent.log.dropped`",
			figures:  []figure{size("agent/telemetry/logs.queueBytes")},
			testedBy: []string{"agent/telemetry/logs/queue_test.go:TestStuckOutput"},
		},
	}},
}

type subject struct {
	name string // of the table in the manual
	rows []row
}

// row is a row in the manual. Constants are written as FOLDER.NAME.
type row struct {
	name       string
	id         limit.Name // in metrics and in "lictor health"; "" if the limit refuses no request of a running agent
	limit      string     // with one %s for each figure
	above      string     // if it begins with a status, the API must respond with that one
	figures    []figure
	alsoCovers []string // constants that belong to this limit, and that the manual leaves out
	testedBy   []string // FILE:TEST, for the figures that have no trials
}

// figure is a number in a row.
type figure struct {
	constants []string // they must be equal
	literal   int      // the value if there is no constant, as for the default of a setting
	divisor   int      // of the constant, such as the unit of a duration
	isSize    bool

	trials            func(*cluster) paths
	isStored          bool   // the trials store objects, which a snapshot must bring back
	isCut             bool   // there is no refusal above the limit, and the trials return errCut
	inMessage         string // how a refusal names the limit, if not by its number
	isRaised          bool   // TestRaisedLimits raises the setting
	needsRaisedLimits bool   // with the default settings, a lower limit applies first
}

func count(constants ...string) figure { return figure{constants: constants} }
func size(constants ...string) figure  { return count(constants...).inBytes() }
func literal(n int) figure             { return figure{literal: n} }

func in(unit time.Duration, constant string) figure {
	return figure{constants: []string{constant}, divisor: int(unit)}
}

func (f figure) inBytes() figure            { f.isSize = true; return f }
func (f figure) dividedBy(n int) figure     { f.divisor = n; return f }
func (f figure) cut() figure                { f.isCut = true; return f }
func (f figure) named(text string) figure   { f.inMessage = text; return f }
func (f figure) raised() figure             { f.isRaised = true; return f }
func (f figure) behindRaisedLimits() figure { f.needsRaisedLimits = true; return f }

func (f figure) stores(trials func(*cluster) paths) figure {
	f.trials, f.isStored = trials, true
	return f
}

func (f figure) storesNothing(trials func(*cluster) paths) figure {
	f.trials = trials
	return f
}

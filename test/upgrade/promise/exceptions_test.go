package promise

// exception permits that facts of one release are gone. facts is a regular expression for whole facts.
type exception struct{ commit, facts, reason string }

// exceptions has what is gone because it was a wrong result, and what only seems to be gone.
var exceptions = []exception{
	{"8190aae", `(effect of the )?key (services?\.)?checks?\.` +
		`(deregistercriticalserviceafter|dockercontainerid|scriptargs|serviceid|tlsskipverify)`,
		"they work without rows in the schema: a key of a check may be spelled as in the HTTP API"},
	{"8190aae", `reload of the key acl\.tokens\.agent_master`,
		"the loader renames it to acl.tokens.agent_recovery, which a reload applies"},
	{"8190aae", `field \w+ of command\.checkRegistration`,
		"the type was only the request that services register sends to the agent"},
	{"8190aae", `field (ID|CreateIndex|ModifyIndex) of struct\{Behavior Checks .*\}`,
		"they never had an effect in a new session, and the agent still accepts them"},
	{"8190aae", `(label \w+ of the )?metric raft_net_\w+`,
		"a server has them after the first call from another server, and the tour has only one"},
	{"8190aae", secondRefusal, whyNoSecondRefusal},
	{"7cecea04", secondRefusal, whyNoSecondRefusal},
}

// The agent lists one refusal for each address. The tour compares the first one.
const (
	secondRefusal      = `GET /v1/agent/self -> \.Stats\.encryption\.trouble_02( \(string\))?`
	whyNoSecondRefusal = "tls check with the configuration of a member presents that member's certificate, and is not refused"
)

// notInTour has the routes and commands that the tour leaves out, with the reason.
var notInTour = map[string]string{
	"route GET /v1/agent/monitor":            "it is a stream of text",
	"route GET /v1/agent/metrics/stream":     "it repeats the answer of /v1/agent/metrics without end",
	"route GET /v1/connect/ca/configuration": "only a cluster that was taken over from Consul has it",
	"route GET /v1/snapshot/backup/":         "the answer is an archive",
	"command acl bootstrap":                  "the agent has its first token already, and the output is that of acl token create",
}

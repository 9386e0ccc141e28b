package random_test

import (
	"net/http"
	"testing"

	"lictor/test/consul"
)

// TestWrites changes keys, sessions and the catalog. After each request the answers and the whole states must be alike, and so
// must the order of all indexes in them.
func TestWrites(t *testing.T) {
	t.Parallel()
	s := &store{pair: newPair(t, nil, writeReasons)}
	s.rounds(30, func() {
		s.clear()
		for i := 0; i < 60 && s.goesOn(); i++ {
			r := s.change()
			outcome := "failed"
			switch status, changed := s.send(r); {
			case changed:
				outcome = "changed"
			case status == http.StatusOK:
				outcome = "unchanged"
			}
			s.tally.add(r.kind, outcome)
		}
	})
	s.tally.need(t, "changed", 2.0/5)
}

const (
	whyNodeCAS = "if the name and the ID of a node mean different nodes, cas looks at the index of the first in Consul, and of the second in Lictor"
	whyTaken   = "a transaction that wants the lock of another session fails in Lictor before its operations run, so other errors may be missing"
	whySkipped = "Consul 1.7 and 1.8 skip this operation if its node or service is missing, and report success; Lictor fails the transaction"
)

var writeReasons = []consul.Reason{
	{
		Request: `.*"get-or-empty".*`, Where: "status", Consul: `"40[39] map\[0 KV get-or-empty:(unknown KV verb .*|Permission denied)\]"`, Lictor: `"200 .*`, Before: "1.14",
		Why: "old releases do not have the verb get-or-empty",
	},
	{
		Request: `PUT /v1/txn .*"Verb":"(set|cas|lock)".*`, Where: `body\.(Results\[\]\.KV|KV \S+\[\])\.ModifyIndex`, Consul: `"index@\d+"`, Lictor: `"index@\d+"`, Before: described,
		Why: "if a write leaves a key as it is, old releases answer with an index that they do not store",
	},
	{
		Request: `.*\(held during a failed transaction\)`,
		Why:     "if a transaction or a registration that would have ended a session fails, Consul begins the delay of its locks all the same",
	},
	{
		Request: `PUT /v1/txn .*\(ID of another node\).*`, Where: `body\.\d Node cas`, Why: whyNodeCAS,
	},
	{
		Request: `PUT /v1/txn .*\(ID of another node\).*`, Where: "status", Consul: `"200 .*|"409 map\[\d Node cas:[^:]*\]"`, Lictor: `"200 .*|"409 map\[\d Node cas:[^:]*\]"`, Why: whyNodeCAS,
	},
	{Request: `PUT /v1/txn .*\(lock of another session\).*`, Where: `body\.\d .*`, Lictor: consul.Absent, Why: whyTaken},
	{
		Request: "PUT /v1/catalog/register .*", Where: "body", Consul: `"(Unknown service .* for check .*|failed inserting check: Missing service registration.*)"`, Lictor: `"Missing service registration"`,
		Why: "a check of a service that does not exist is refused in other words",
	},
	{
		Request: "PUT /v1/txn .*", Where: "status", Consul: `"200 .*`, Lictor: `"409 map\[(\d (Service set|Service cas|Check cas):Missing (node|service) registration ?)+\]"`,
		Why: whySkipped,
	},
	{
		Where: `body\.\d (Service set|Service cas|Check cas)`, Consul: consul.Absent, Lictor: `"Missing (node|service) registration"`,
		Why: whySkipped,
	},
}

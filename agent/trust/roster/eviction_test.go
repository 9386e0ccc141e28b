package roster_test

import (
	"testing"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

type eviction = wire.Eviction

func TestNextStep(t *testing.T) {
	client, server := eviction{Revoked: true}, eviction{Revoked: true, HadCAKey: true}
	withCA, withKey := eviction{Revoked: true, HadCAKey: true, NewCA: "new"}, eviction{Revoked: true, NewKey: "key"}
	ours := roster.Secrets{CAs: list("new"), Signer: "new", GossipKey: "key"}
	others := roster.Secrets{CAs: list("new", "other"), Signer: "other", GossipKey: "other"}
	for _, tc := range []struct {
		name  string
		open  []eviction
		inUse roster.Secrets
		want  roster.Step
	}{
		{"no eviction", nil, ours, roster.Idle},
		{"a revocation comes first", list(withCA, eviction{}), ours, roster.Revoke},
		{"the CA comes before the gossip key", list(client, server), ours, roster.MakeCA},
		{"the key of the CA is lost", list(server), roster.Secrets{}, roster.MakeCA},
		{"somebody else has changed the CA", list(withCA), others, roster.MakeCA},
		{"a second server has the new CA", list(withCA, server), ours, roster.MakeCA},
		{"an old CA remains", list(withCA), roster.Secrets{CAs: list("old", "new"), Signer: "new"}, roster.DropOldCAs},
		{"only the new CA remains", list(withCA), ours, roster.CloseOldCAs},
		{"the CA is replaced", list(eviction{Revoked: true, HadCAKey: true, CAReplaced: true}), others, roster.MakeGossipKey},
		{"somebody else has changed the key", list(withKey), others, roster.MakeGossipKey},
		{"a second client has the new key", list(withKey, client), ours, roster.MakeGossipKey},
		{"the key is changing", list(withKey), ours, roster.AwaitGossipKey},
		{"the key has changed", list(eviction{Revoked: true, KeyChanged: true}), others, roster.Finish},
	} {
		expect(t, tc.name, roster.NextStep(tc.open, tc.inUse), tc.want)
	}
}

func TestRecord(t *testing.T) {
	server := eviction{HadCAKey: true, StolenCAs: list("1")}
	replaced := eviction{HadCAKey: true, StolenCAs: list("1"), CAReplaced: true}
	for _, tc := range []struct {
		name         string
		step         roster.Step
		before, want eviction
		replacedCAs  []string
	}{
		{"a revocation", roster.Revoke, eviction{}, eviction{Revoked: true}, nil},
		{"stolen CAs add up", roster.MakeCA, server, eviction{HadCAKey: true, StolenCAs: list("1", "2"), NewCA: "made"}, list("1", "2")},
		{"a client needs no CA", roster.MakeCA, eviction{}, eviction{}, nil},
		{"a CA for another eviction", roster.MakeCA, replaced, replaced, nil},
		{"the roster stays closed", roster.DropOldCAs, server, server, list("1")},
		{"the roster opens", roster.CloseOldCAs, server, replaced, nil},
		{"a new key", roster.MakeGossipKey, eviction{}, eviction{NewKey: "made"}, nil},
		{"a key for another eviction", roster.MakeGossipKey, eviction{KeyChanged: true}, eviction{KeyChanged: true}, nil},
		{"the key has changed", roster.AwaitGossipKey, eviction{}, eviction{KeyChanged: true}, nil},
	} {
		got := tc.before
		roster.Record(&got, tc.step, roster.Secrets{CAs: list("2")}, "made")
		expect(t, tc.name, got, tc.want)
		expect(t, tc.name, roster.ReplacedCAs(list(got)), tc.replacedCAs)
	}
}

func TestAdd(t *testing.T) {
	web := eviction{Node: "web", Names: list("web", "image"), Keys: list("2", "1"), Revoked: true, NewKey: "key"}
	db, rejoined := eviction{Node: "db", Names: list("db")}, eviction{Node: "web", Keys: list("1", "3")}
	forced, restarted := web, web
	forced.Force, restarted.Force, restarted.NewKey = true, true, ""
	for _, tc := range []struct {
		name       string
		open, goal eviction
		want       []eviction
	}{
		{"another machine", web, db, list(web, db)},
		{"again", web, eviction{Node: "web", Keys: list("1", "2")}, list(web)},
		{"again, by another name", web, eviction{Node: "IMAGE"}, list(web)},
		{"a further key", web, rejoined, list(web, rejoined)},
		{"with force", web, eviction{Node: "web", Force: true}, list(restarted)},
		{"with force again", forced, eviction{Node: "web", Force: true}, list(forced)},
		{"force stays", forced, eviction{Node: "web"}, list(forced)},
	} {
		open := list(tc.open)
		expect(t, tc.name, roster.Add(open, tc.goal), tc.want)
		expect(t, tc.name+": the argument", open, list(tc.open))
	}
	expect(t, "names", roster.EvictedNames(list(web, db)), list("web", "image", "db"))
}

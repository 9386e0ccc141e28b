package access_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

const readsAllKeys = `key_prefix "" { policy = "read" }`

// waitForKeys begins a blocking query that no change of a key ends.
func waitForKeys(t *testing.T, e *server.Methods, token string, rights uint64) <-chan servertest.Answer[wire.IndexedDirEntries] {
	req := &wire.KeyRequest{QueryOptions: wire.QueryOptions{Token: token, MinQueryIndex: 1 << 40, MaxQueryTime: 10 * time.Minute, KnownRights: rights}}
	return servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSList, req)
}

// A query ends with the rights of its own token, also if they have changed before it began.
func TestQueryEndsWithItsRights(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Bootstrapped(t)
		policy := newPolicy(t, e, "keys", readsAllKeys)
		token := newToken(t, e, wire.ACLToken{Policies: []wire.ACLLink{{ID: policy.ID}}})
		before := servertest.AnswerTo[wire.IndexedDirEntries](t, e, wire.MethodKVSList, &wire.KeyRequest{QueryOptions: wire.QueryOptions{Token: token.SecretID}})
		waits := waitForKeys(t, e, token.SecretID, before.Rights)
		change := func() {
			servertest.AnswerTo[wire.ACLPolicy](t, e, "ACL.PolicySet", &wire.ACLSetRequest[wire.ACLPolicy]{Object: policy, WriteRequest: root()})
		}
		servertest.Still(t, waits, "nothing has changed")
		policy.Name, policy.Description = "renamed", "the same rules"
		change()
		servertest.Still(t, waits, "the policy has the same rules")
		policy.Rules = `key_prefix "a" { policy = "read" }`
		change()
		for _, waits := range []<-chan servertest.Answer[wire.IndexedDirEntries]{waits, waitForKeys(t, e, token.SecretID, before.Rights)} {
			got := servertest.Now(t, waits, "the policy has other rules")
			if got.Err != nil || !got.Reply.RightsChanged || !wire.RightsDiffer(before.Rights, got.Reply.Rights) {
				t.Errorf("got %+v", got)
			}
		}
	})
}

// The write of a token or a policy costs nothing for the waiting queries of other tokens.
func TestOtherQueriesDoNotRunAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var report acl.Report // counts the runs
		e, r := servertest.WithAccess(t, access.Settings{Report: &report, InitialManagement: servertest.RootSecret})
		report.Start()
		servertest.ApplyKey(t, e, wire.KVSet, wire.DirEntry{Key: "a"})
		waits := waitForKeys(t, e, servertest.GiveToken(t, r, "keys", readsAllKeys), 0)
		servertest.Still(t, waits, "nothing has changed")
		if len(report.Take()) == 0 {
			t.Fatal("the report does not show that the query has run")
		}
		for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
			servertest.GiveToken(t, r, name, readsAllKeys)
			servertest.Still(t, waits, "another token was written")
		}
		if uses := report.Take(); len(uses) > 0 {
			t.Errorf("the query has run again: %+v", uses)
		}
		report.Stop()
		servertest.Now(t, waits, "report mode has ended")
	})
}

// A query ends when its token expires, even if no leader deletes the token.
func TestQueryEndsWhenItsTokenExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Bootstrapped(t)
		waits := waitForKeys(t, e, newToken(t, e, wire.ACLToken{ExpirationTTL: 2 * time.Minute}).SecretID, 0)
		time.Sleep(2*time.Minute - time.Second)
		servertest.Still(t, waits, "the token is valid")
		time.Sleep(time.Second)
		if got := servertest.Now(t, waits, "the token has expired"); !errors.Is(got.Err, wire.ErrACLNotFound) {
			t.Errorf("got %+v", got)
		}
	})
}

// A server without copies of the tokens asks the primary datacenter again while a query waits.
func TestQueryEndsWithItsRightsInThePrimary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const ttl = 30 * time.Second
		deleted := time.Now().Add(100 * time.Second)
		e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc2", ACL: access.Settings{
			Enabled: true, PrimaryDatacenter: "dc1",
			Primary: func(context.Context, string) (*acl.Caller, error) {
				if time.Now().After(deleted) {
					return nil, wire.ErrACLNotFound
				}
				c := acl.NewCaller("x", acl.Merge(acl.Write))
				c.Until = time.Now().Add(ttl)
				return c, nil
			},
		}})
		waits := waitForKeys(t, e, "secret", 0)
		time.Sleep(time.Until(deleted))
		servertest.Still(t, waits, "the token has had the same rights")
		time.Sleep(ttl)
		if got := servertest.Now(t, waits, "the token was deleted"); !errors.Is(got.Err, wire.ErrACLNotFound) {
			t.Errorf("got %+v", got)
		}
	})
}

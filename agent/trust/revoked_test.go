package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
)

// inOrder returns the servers, for one round of calls.
func inOrder(servers ...*issuer) enroll.Servers {
	return enroll.Servers{Max: 1, Say: sayNothing, Find: func(context.Context) (list []enroll.Server, _ error) {
		for _, s := range servers {
			list = append(list, enroll.ServerAt("127.0.0.1", s.port))
		}
		return list, nil
	}}
}

// During an eviction, a member trusts the old and the new CA. The evicted server still runs, and knows only the old CA.
func TestMemberRefusesRevokedServer(t *testing.T) {
	t.Parallel()
	evicted, cluster := startIssuer(t, nil), startIssuer(t, nil)
	member := func(t *testing.T, revokedAt time.Time) enroll.Agent {
		self := evicted.newMember(t).Self
		_, err := self.RenewWith(func(_ []*x509.Certificate, request []byte) (*wire.Membership, error) {
			m, err := cluster.issue(nil, request)
			must(t, err)
			m.Roots += string(evicted.ca.Cert)
			m.Revoked = []*wire.Revocation{{Node: "s1", Server: true, Time: revokedAt}}
			return m, nil
		})
		must(t, err)
		return self
	}
	checkUnchanged := func(t *testing.T, self enroll.Agent, err error) {
		t.Helper()
		// A RefusedError would mean that the member itself is revoked.
		if _, refused := errors.AsType[*enroll.RefusedError](err); err == nil || refused || !strings.Contains(err.Error(), "revoked") {
			t.Errorf("error: %v", err)
		}
		if list, _ := self.Revoked(); len(list) != 1 || !self.Trusts(cluster.token.CAHash) {
			t.Errorf("%d revocations; trusts the new CA: %t", len(list), self.Trusts(cluster.token.CAHash))
		}
	}
	t.Run("renewal", func(t *testing.T) {
		self := member(t, time.Now())
		_, err := self.Renew(t.Context(), inOrder(evicted), nil)
		checkUnchanged(t, self, err)
	})
	t.Run("old token", func(t *testing.T) {
		self := member(t, time.Now())
		_, err := self.Join(t.Context(), inOrder(evicted), evicted.token)
		checkUnchanged(t, self, err)
	})
	t.Run("next server", func(t *testing.T) {
		m, err := member(t, time.Now()).Renew(t.Context(), inOrder(evicted, startIssuerOf(t, cluster.ca, "s2", nil)), nil)
		must(t, err)
		if m.Roots != string(cluster.ca.Cert) {
			t.Error("the answer is from the evicted server")
		}
	})
	t.Run("server has joined again", func(t *testing.T) {
		_, err := member(t, time.Now().Add(-time.Hour)).Renew(t.Context(), inOrder(cluster), nil)
		must(t, err)
	})
	t.Run("same name in another cluster", func(t *testing.T) {
		other := startIssuer(t, nil)
		_, err := member(t, time.Now()).Join(t.Context(), inOrder(other), other.token)
		must(t, err)
	})
	t.Run("damaged list", func(t *testing.T) {
		self := member(t, time.Now())
		must(t, os.WriteFile(filepath.Join(self.DataDir, "authority", "revoked.json"), []byte("{"), 0o600))
		_, err := self.Renew(t.Context(), inOrder(startIssuerOf(t, cluster.ca, "s2", nil)), nil)
		must(t, err)
	})
}

package security_test

import (
	"fmt"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/security/certificates"
	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Among thousands of agents, some answers to each query are lost. It is enough that each agent has answered once.
func TestEvictWhileAnswersAreLost(t *testing.T) {
	t.Parallel()
	var a *authorityCluster
	queries := 0
	a = startAuthority(t, openPool(t, gossip.LAN), func() []wire.EncryptionRow {
		ca, _ := tlsutil.CAFingerprint([]byte(certificates.ActiveRoot(a.leader.Raft.FSM.State(), nil).RootCert))
		queries++
		rows := make([]wire.EncryptionRow, 200)
		for i := range rows {
			r := &rows[i]
			r.Node, r.Status = fmt.Sprint("c", i), serf.StatusAlive.String()
			if isLost := i == queries%len(rows); !isLost {
				r.Report, r.CA, r.Trusts = &wire.EncryptionReport{}, ca, []string{ca}
			}
		}
		return rows
	}, strict(servertest.ServerMember("s2", "id-of-s2", "10.0.0.2:8300")))
	reply, err := a.evict(t.Context(), "s2", false)
	if err != nil || len(reply.Rejoin)+len(reply.OldCAs) > 0 || caCount(t, a.leader) != 1 {
		t.Errorf("%+v, %v", reply, err)
	}
}

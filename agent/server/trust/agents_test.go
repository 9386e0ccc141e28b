package trust_test

import (
	"fmt"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/rpc/wire"
)

// Among thousands of agents, some answers to each query are lost. It is enough that each agent has answered once.
func TestEvictWhileAnswersAreLost(t *testing.T) {
	t.Parallel()
	const clients = 200
	var c *rosterCluster
	queries, issued := 0, []wire.EncryptionCertificate{{Kind: "rpc", Issued: true}}
	c = startRoster(t, servertest.Options{Agents: func() []wire.EncryptionRow {
		ca := certificates.Fingerprint(c.activeCA())
		queries++
		rows := make([]wire.EncryptionRow, clients)
		for i := range rows {
			r := &rows[i]
			r.Node, r.Status, r.CertIssued = fmt.Sprint("c", i), serf.StatusAlive.String(), true
			if isLost := i == queries%len(rows); !isLost {
				encryption.ApplyReport(r, &wire.EncryptionReport{CA: ca, Trusts: []string{ca}, Certificates: issued})
			}
		}
		return rows
	}})
	for i := range clients {
		name := fmt.Sprint("c", i)
		c.note(state.RowChange(&wire.RosterRow{Key: name, Node: name, CertName: name}))
	}
	reply, err := c.evict(t.Context(), "c", false)
	if err != nil || len(reply.Rejoin)+len(reply.OldCAs) > 0 || c.cas() != 1 {
		t.Errorf("%+v, %v", reply, err)
	}
}

package leader_test

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// Autopilot promotes the servers that it saw some seconds ago. It must not bring back one that was removed since, or whose removal
// waits for Raft: without an answer from that server, the cluster would have no leader.
//
// What we rely on in Raft: GetConfiguration has a change by the time that its future returns.
// Why: it reports the index of the configuration as 0, so prevIndex cannot keep a removed server from being promoted.
func TestAutopilotDoesNotBringServersBack(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*testing.T, *leader.Leader) error{
		"by an operator": func(t *testing.T, l *leader.Leader) error {
			return leader.NewOperator(l).RaftRemovePeerByID(t.Context(), &wire.RaftRemovePeerRequest{ID: "gone"}, nil)
		},
		"by the leader": func(_ *testing.T, l *leader.Leader) error { return l.PilotRaft().RemoveServer("gone", 0, 0).Error() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRaftCluster(t)
				lead := c.First(nil)
				r, pilot := lead.Raft(), lead.Duties.PilotRaft()
				if err := r.AddNonvoter("gone", "127.0.0.1:1", 0, 0).Error(); err != nil {
					t.Fatal(err)
				}
				// Raft calls observers in its main loop, so this one keeps later changes waiting.
				busy := make(chan struct{})
				r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
					if _, ok := o.Data.(raft.PeerObservation); ok {
						<-busy
					}
					return false
				}))
				r.AddNonvoter("other", "127.0.0.1:2", 0, 0)

				var changes sync.WaitGroup
				var removed, promoted error
				changes.Go(func() { removed = remove(t, lead.Duties) })
				synctest.Wait()
				changes.Go(func() { promoted = pilot.AddVoter("gone", "127.0.0.1:1", 0, 0).Error() })
				synctest.Wait()
				close(busy)
				changes.Wait()
				if ids := c.IDs(lead, false); removed != nil || promoted == nil || slices.Contains(ids, "gone") {
					t.Fatalf("the servers are %s; removal: %v; promotion: %v", ids, removed, promoted)
				}
				if err := pilot.AddVoter("a", raft.ServerAddress(lead.Addr), 0, 0).Error(); err != nil {
					t.Errorf("a server of the cluster: %v", err)
				}
			})
		})
	}
}

package leader

import (
	"context"
	"slices"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
)

// formatRetry is how often the leader checks whether all servers can read format 2 of the log. Format 2 is Consul's own format,
// and format 1 is that of Lictor's first release.
const formatRetry = 5 * time.Second

// endFormat1 switches the log from format 1 to format 2, as soon as every server in the Raft configuration has
// announced that it can read format 2. That includes servers that are down, because an older release could not start
// again after the switch. endFormat1 returns when the switch is done, or ctx ends.
func (l *Leader) endFormat1(ctx context.Context) {
	loggedWait := false
	for l.cfg.FSM.Format1() {
		oldServers := l.serversNeedingFormat1()
		if len(oldServers) == 0 {
			_, err := l.cfg.Raft.ApplyEntry(ctx, fsm.Format2SwitchEntry())
			if err == nil {
				l.ensureIdentity(ctx)
				return
			}
			l.log.Warn("could not change the format of the log, will try again", "error", err)
		} else if !loggedWait {
			loggedWait = true
			l.log.Info("the log keeps its old format until all servers run this version", "others", oldServers)
		}
		if !sleep.For(ctx, formatRetry) {
			return
		}
	}
}

// serversNeedingFormat1 returns the addresses of the servers that have not announced that they can read format 2. A server that
// is known to run Consul is not among them: it announces no format, but format 2 is Consul's own format.
func (l *Leader) serversNeedingFormat1() (addrs []string) {
	gossipServers := l.gossipServers()
	for _, s := range l.cfg.Raft.Servers() {
		if string(s.ID) == l.cfg.NodeID {
			continue
		}
		readsFormat2 := slices.ContainsFunc(gossipServers, func(m members.Member) bool {
			if m.ID != string(s.ID) {
				return false
			}
			return m.LogFormat >= members.LogFormat || !m.IsLictor()
		})
		if !readsFormat2 {
			addrs = append(addrs, string(s.Address))
		}
	}
	return addrs
}

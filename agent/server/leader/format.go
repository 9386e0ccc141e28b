package leader

import (
	"context"
	"slices"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
)

// formatRetry is how often the leader looks whether all servers read format 2.
const formatRetry = 5 * time.Second

// endFormat1 lets the cluster write format 2 from now on, as soon as every server in the Raft
// configuration has announced that it reads it. That includes servers that are off: an older program could not
// start again. It returns when that is done.
func (l *Leader) endFormat1(ctx context.Context) {
	waiting := false
	for l.cfg.FSM.Format1() {
		old := l.needFormat1()
		if len(old) == 0 {
			_, err := l.cfg.Raft.ApplyEntry(ctx, fsm.BeginFormat2())
			if err == nil {
				return
			}
			l.log.Warn("could not change the format of the log, will try again", "error", err)
		} else if !waiting {
			waiting = true
			l.log.Info("the log keeps its old format until all servers run this version", "others", old)
		}
		if !pause(ctx, formatRetry) {
			return
		}
	}
}

// needFormat1 returns the servers that have not announced that they read format 2.
func (l *Leader) needFormat1() (old []string) {
	known := members.Servers(l.cfg.LAN.Members())
	for _, s := range l.cfg.Raft.Servers() {
		if string(s.ID) == l.cfg.NodeID {
			continue
		}
		reads := slices.ContainsFunc(known, func(m members.Member) bool {
			return m.ID == string(s.ID) && (m.LogFormat >= members.LogFormat || !m.IsLictor())
		})
		if !reads {
			old = append(old, string(s.Address))
		}
	}
	return old
}

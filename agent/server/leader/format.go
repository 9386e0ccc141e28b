package leader

import (
	"context"
	"slices"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
)

// formatRetry is how often the leader looks whether all servers read the family's format.
const formatRetry = 5 * time.Second

// Format is the format of the log and the snapshots. *fsm.FSM implements it.
type Format interface {
	Format1() bool
	BeginFormat1()
}

// endFirstFormat lets the cluster write the family's format from now on, as soon as every server in the Raft
// configuration has announced that it reads it. That includes servers that are off: an older program could not
// start again. It returns when that is done.
func (l *Leader) endFirstFormat(ctx context.Context) {
	waiting := false
	for l.cfg.Format.Format1() {
		old := l.withFirstFormat()
		if len(old) == 0 {
			entry, err := fsm.BeginFormat2()
			if err == nil {
				_, err = l.cfg.Raft.ApplyEntry(ctx, entry)
			}
			if err == nil {
				return
			}
			l.log.Warn("could not change the format of the log, will try again", "error", err)
		} else if !waiting {
			waiting = true
			l.log.Info("the log keeps its old format until all servers run this version", "others", old)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(formatRetry):
		}
	}
}

// withFirstFormat returns the servers that have not announced that they read the family's format.
func (l *Leader) withFirstFormat() (old []string) {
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

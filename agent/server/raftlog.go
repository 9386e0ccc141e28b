package server

import (
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
)

// RaftLog is the Raft log of a server that has not started yet, with the state machine for its entries.
type RaftLog struct {
	FSM  *fsm.FSM
	node *consensus.Node
}

// OpenLog opens the Raft log of an agent. It fails if the log is damaged, or has data of Consul that this server would
// not serve. An agent calls it before other agents hear of it in gossip, and New after that.
func OpenLog(a AgentParts) (*RaftLog, error) {
	cfg := a.Settings()
	return NewLog(a.raftConfig(cfg), cfg.ACL.Enabled, a.Log)
}

// NewLog is OpenLog with settings for Raft. It adds the state machine to them. acls says whether access control is on.
func NewLog(rc consensus.Config, acls bool, log hclog.Logger) (*RaftLog, error) {
	machine := fsm.New(log.Named("fsm"))
	rc.FSM, rc.CheckSnapshot, rc.CheckEntry, rc.Log = machine, fsm.CheckSnapshot, fsm.CheckEntry, log.Named("raft")
	if err := examineConsulData(&rc, acls); err != nil {
		return nil, err
	}
	node, err := consensus.New(rc)
	if err != nil {
		return nil, err
	}
	return &RaftLog{machine, node}, nil
}

// Close closes a log that no Server runs with.
func (l *RaftLog) Close() { l.node.Shutdown() }

// examineConsulData examines the newest snapshot, and makes Raft examine the entries, if Consul was the last to use the data.
// It does not look again until Consul has used the data again: one proxy that is registered later must not keep a server from starting.
func examineConsulData(rc *consensus.Config, acls bool) error {
	dir := rc.DataDir
	if dir == "" {
		return nil
	}
	if lictor, err := consensus.LastUsedByLictor(dir); lictor || err != nil {
		return err
	}
	examiner := fsm.NewExaminer()
	rc.CheckEntry = func(b []byte) error {
		examiner.Entry(b)
		return fsm.CheckEntry(b)
	}
	rc.Checked = func() error {
		switch found := examiner.Findings(); {
		case examiner.ByLictor:
		case len(found.Refused) > 0:
			return fmt.Errorf("this server has the data of a Consul cluster that uses what Lictor does not have: %s. Nothing was changed: start Consul again, or remove these first",
				strings.Join(found.Refused, "; "))
		case found.ACLs && !acls:
			return errors.New("this server has the data of a Consul cluster with access control, and acl.enabled is not true: everybody could read and change everything. Nothing was changed: set acl.enabled = true as on the other servers")
		}
		return consensus.MarkUsedByLictor(dir)
	}
	snapshot, err := consensus.NewestSnapshot(dir)
	if err != nil || snapshot == nil {
		return err
	}
	defer snapshot.Close()
	return examiner.Snapshot(snapshot)
}

package agent

import (
	"errors"
	"fmt"
	"strings"

	"lictor/agent/config"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
)

// takeover looks at the data of another program of the family before this server starts with it. It does not look again
// until the other program has used the data again: one proxy that is registered later must not keep a server from starting.
type takeover struct {
	dataDir  string // "" if there is nothing to look at
	examiner *fsm.Examiner
}

// beginTakeover examines the newest snapshot.
func beginTakeover(dataDir string) (*takeover, error) {
	t := &takeover{examiner: fsm.NewExaminer()}
	if dataDir == "" {
		return t, nil
	}
	if own, err := consensus.LastUsedByLictor(dataDir); own || err != nil {
		return t, err
	}
	t.dataDir = dataDir
	snapshot, err := consensus.NewestSnapshot(dataDir)
	if err != nil || snapshot == nil {
		return t, err
	}
	defer snapshot.Close()
	return t, t.examiner.Snapshot(snapshot)
}

// entry is for consensus.Config.CheckEntry.
func (t *takeover) entry(b []byte) error {
	if t.dataDir != "" {
		t.examiner.Entry(b)
	}
	return fsm.CheckEntry(b)
}

// end returns an error if this server would not serve everything that the other program has served.
func (t *takeover) end(cfg *config.Config) error {
	if t.dataDir == "" {
		return nil
	}
	if found := t.examiner.Findings(); !t.examiner.ByLictor {
		if len(found.Refused) > 0 {
			return fmt.Errorf("this server has the data of a Consul cluster that uses what Lictor does not have: %s. Nothing was changed: start Consul again, or remove these first",
				strings.Join(found.Refused, "; "))
		}
		if found.ACLs && !cfg.ACL.Enabled {
			return errors.New("this server has the data of a Consul cluster with access control, and acl.enabled is not true: everybody could read and change everything. Nothing was changed: set acl.enabled = true as on the other servers")
		}
	}
	return consensus.MarkUsedByLictor(t.dataDir)
}

package server

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/server/access/admission"
	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
)

// This file opens the Raft log, and refuses the start if the server must not run on the data that it finds. Two mistakes are
// caught here: replacing a Consul server whose data Lictor would serve differently, and starting with less access control than in
// the last run. A "protection" is one setting of access control, such as acl.enabled (see members.Protections).

// RaftLog is the Raft log of a server that has not started yet, with the state machine for its entries.
type RaftLog struct {
	FSM  *fsm.FSM
	node *consensus.Node

	identity              identity
	dataDir               string
	configuredProtections members.Protections // the protections that the current configuration turns on
	lastRunProtections    admission.Record    // what the server has recorded about its protections in its last run
}

// OpenLog opens the Raft log of an agent. It fails if the log is damaged, if it holds data of Consul that this server
// would serve differently, or if the configuration has lost a protection. An agent calls OpenLog before it joins
// gossip, and New afterwards.
func OpenLog(a AgentParts, s Settings) (*RaftLog, error) {
	// rc.Foreign needs the log that NewLog makes from rc. l is still nil here, but Raft calls rc.Foreign only for incoming
	// messages, and receives none before New has started it.
	var l *RaftLog
	rc := a.raftConfig(s)
	rc.Foreign = func(addr string) bool {
		leader, _ := l.node.Leader()
		return mayBeForeign(addr, leader, l.Cluster(), members.Servers(a.ServerMembers()))
	}
	access := admission.Settings{Has: s.Reloadable.Protections, Written: s.WrittenProtections}
	var err error
	l, err = NewLog(rc, LogSettings{access, s.TakeoverBlockers}, a.Log)
	return l, err
}

// LogSettings holds the settings that decide whether a server may run on its data.
type LogSettings struct {
	Access admission.Settings
	// TakeoverBlockers describes each setting that a release of Consul interprets differently from Lictor, in a way that
	// programs would notice. It may be nil.
	TakeoverBlockers func(release string) []string
}

// NewLog is like OpenLog, for a caller that has the configuration of Raft already. It creates the state machine, and adds it to
// rc.
func NewLog(rc consensus.Config, settings LogSettings, log hclog.Logger) (*RaftLog, error) {
	machine := fsm.New(log.Named("fsm"))
	rc.FSM, rc.CheckSnapshot, rc.CheckEntry, rc.Log = machine, fsm.CheckSnapshot, fsm.CheckEntry, log.Named("raft")
	rc.MaySnapshot, rc.SnapshotLoaded = machine.MaySnapshot, machine.RecentWrites().ResumeAfter
	rc.Bolt.MayRollBack = func() bool { return machine.State().MayRollBack() }
	rc.Bolt.NeedsFreelist = func() bool { return needsFreelist(machine.State()) }
	rc.LastContactThreshold = func() time.Duration {
		if _, autopilot := machine.State().AutopilotConfig(); autopilot != nil {
			return autopilot.LastContactThreshold
		}
		return 0
	}
	l := &RaftLog{FSM: machine, dataDir: rc.DataDir, configuredProtections: settings.Access.Has}
	if err := l.checkData(&rc, settings); err != nil {
		return nil, err
	}
	node, err := consensus.New(rc)
	if err != nil {
		return nil, err
	}
	l.node = node
	if err := l.identity.load(rc.DataDir, node.IsEmpty()); err != nil {
		l.Close()
		return nil, fmt.Errorf("read which cluster this server belongs to: %w", err)
	}
	return l, nil
}

// needsFreelist reports whether raft.db, the BoltDB file of an older Consul, must contain BoltDB's list of free pages. Consul
// before 1.11 cannot open the file without that list, so the list is needed while the cluster may roll back to such a release. If
// the catalog has no server yet, the release is unknown, and the list is kept to be safe.
func needsFreelist(s *state.Store) bool { return s.OldestServer() == nil || s.FromBefore("1.11") }

// Close closes a log that no Server uses.
func (l *RaftLog) Close() { l.node.Shutdown() }

// checkData checks that this server may run on its data. It first compares the configured protections with the record of the last
// run. That is usually enough. Two further checks need the content of the data:
//
//   - The takeover check, if Consul was the last program to use the data. Once passed, it is skipped until Consul has used the
//     data again: a service mesh proxy prevents a takeover, but one that is registered later must not keep a server from starting.
//   - The check for lost ACLs, if access control is off, and no record says whether it was on in the last run.
//
// For these two, checkData scans the newest snapshot itself, and sets a hook in rc. consensus.New passes the log entries to
// rc.Checked, which decides. So it is consensus.New that returns the errors of these two checks.
func (l *RaftLog) checkData(rc *consensus.Config, settings LogSettings) error {
	dir, access := rc.DataDir, settings.Access
	if dir == "" {
		return nil
	}
	lastRun, hasRecord := admission.ReadRecord(dir, access)
	if err := lastRun.Permits(access); err != nil {
		return err
	}
	l.lastRunProtections = lastRun
	lastUsedByLictor, err := storage.LastUsedByLictor(dir)
	if err != nil {
		return err
	}
	aclsAreOff := access.Has == 0
	mayBeTakeover, mayHaveLostACLs := !lastUsedByLictor, !hasRecord && aclsAreOff
	if !mayBeTakeover && !mayHaveLostACLs {
		return nil
	}

	examiner := fsm.NewLogExaminer()
	rc.Checked = func(log storage.StoredLog) error {
		for entry, err := range log.Entries() {
			if err != nil {
				return err
			}
			examiner.Entry(entry)
		}
		found, err := examiner.Findings()
		if err != nil {
			return err
		}
		// If the data contains something that only Lictor writes, the cluster has been taken over already.
		if mayBeTakeover && !examiner.ByLictor {
			if err := mayTakeOver(found, settings); err != nil {
				return err
			}
			if examiner.MeshChanged {
				if err := mayCopyMeshData(log); err != nil {
					return err
				}
			}
		}
		if mayHaveLostACLs && found.ACLsWereOn {
			// The data does not say whether the ACLs were enforced or in report mode, so assume that they were enforced.
			assumedLastRun := admission.Record{Has: members.AccessControl | members.Enforcing}
			if err := assumedLastRun.Permits(access); err != nil {
				return err
			}
		}
		if lastUsedByLictor {
			return nil
		}
		return storage.MarkUsedByLictor(dir) // with this mark, the next start skips the takeover check
	}

	snapshot, err := storage.NewestSnapshot(dir)
	if err == nil && snapshot != nil {
		defer snapshot.Close()
		err = examiner.Snapshot(snapshot)
	}
	if !mayBeTakeover {
		return nil // err is dropped: package consensus reports a damaged snapshot with a better error
	}
	return err
}

// mayTakeOver returns an error if this server must not run on the data of Consul.
func mayTakeOver(found fsm.Findings, settings LogSettings) error {
	aclsAreOff, hasNoData := settings.Access.Has == 0, found.Records+found.Entries == 0
	switch {
	case len(found.Refused) > 0:
		return fmt.Errorf("this server has the data of a Consul cluster that uses what Lictor does not have: %s. "+
			"Nothing was changed: start Consul again, or remove these first",
			strings.Join(found.Refused, "; "))
	case found.ACLs && aclsAreOff:
		return errors.New("this server has the data of a Consul cluster with access control, and acl.enabled is not true: " +
			"everybody could read and change everything. Nothing was changed: set acl.enabled = true as on the other servers")
	case len(found.RevivedTokens) > 0:
		return fmt.Errorf("this server has the data of Consul. Nothing was changed: start Consul again. %w", found.LegacyTokenError())
	case hasNoData, settings.TakeoverBlockers == nil: // a server without data replaces no Consul
		return nil
	}
	blockers := settings.TakeoverBlockers(found.Release)
	if len(blockers) == 0 {
		return nil
	}
	return fmt.Errorf("this server has the data of Consul, and programs would notice that Lictor reads its configuration in another way. "+
		"Nothing was changed: correct the configuration, or start Consul again.\n  %s", strings.Join(blockers, "\n  "))
}

// mayCopyMeshData returns an error if there is no other server from which takeover.MeshCopier could copy Consul's mesh data.
func mayCopyMeshData(log storage.StoredLog) error {
	servers, err := log.Servers()
	if err != nil || len(servers) > 1 {
		return err
	}
	return errors.New("config entries or intentions have changed since Consul's last snapshot, and no other server can say what Consul has " +
		"stored. Nothing was changed: start Consul again, run \"consul snapshot save before.snap\", and then replace it")
}

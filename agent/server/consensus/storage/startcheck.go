package storage

import (
	"encoding/json"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// startCheck decides whether a server may start with its data: it looks at peers.json and at server_rejoin_age_max.
type startCheck struct {
	cfg *Config
	// staleSince is when the server last ran, if that is longer ago than server_rejoin_age_max. Otherwise it is zero.
	staleSince time.Time
}

// newStartCheck is called before the log is opened.
func newStartCheck(cfg *Config) (*startCheck, error) {
	c := &startCheck{cfg: cfg}
	if cfg.RejoinAgeMax <= 0 {
		return c, nil
	}
	lastRun, err := lastSeen(cfg)
	if err != nil {
		return nil, fmt.Errorf("consensus: find out when this server last ran: %w", err)
	}
	if !lastRun.IsZero() && time.Since(lastRun) > cfg.RejoinAgeMax {
		c.staleSince = lastRun
	}
	return c, nil
}

// decide returns an error if the server must not start. It returns the servers of peers.json, or nil if there is no such file. A
// server that was off for too long may still start if it has a peers.json, or if no other server has a vote.
func (c *startCheck) decide(dir string, log Store) (*raft.Configuration, error) {
	_, err := os.Lstat(filepath.Join(dir, peersFile))
	hasPeersFile := err == nil
	tooOld := !c.staleSince.IsZero()
	if !hasPeersFile && !tooOld {
		return nil, nil
	}
	oldServers, err := storedServers(dir, log)
	if err != nil {
		return nil, err
	}
	var peers *raft.Configuration
	if hasPeersFile {
		peers, err = readPeers(filepath.Join(dir, peersFile), c.cfg, oldServers)
		if err != nil {
			return nil, err
		}
	}
	if !tooOld {
		return peers, nil
	}
	isOtherVoter := func(s raft.Server) bool { return s.Suffrage == raft.Voter && string(s.ID) != c.cfg.NodeID }
	switch {
	case hasPeersFile:
		c.cfg.Log.Warn("this server was down for longer than server_rejoin_age_max, and starts because of peers.json",
			"last_seen", c.staleSince)
	case slices.ContainsFunc(oldServers, isOtherVoter):
		return nil, tooOldError(c.cfg, c.staleSince)
	case len(oldServers) > 0:
		c.cfg.Log.Warn("this server was down for longer than server_rejoin_age_max, and starts because no other server has a vote",
			"last_seen", c.staleSince)
	}
	return peers, nil
}

// StoredLog is the log of a server that has not started yet.
type StoredLog struct {
	dir         string
	log         Store
	first, last uint64
}

// Entries returns the entries that follow the newest snapshot. The sequence ends after an error.
func (l StoredLog) Entries() iter.Seq2[*raft.Log, error] {
	return func(yield func(*raft.Log, error) bool) {
		for i := l.first; i <= l.last; i++ {
			entry := new(raft.Log)
			if err := l.log.GetLog(i, entry); err != nil {
				yield(nil, fmt.Errorf("consensus: read log entry %d: %w", i, err))
				return
			}
			if !yield(entry, nil) {
				return
			}
		}
	}
}

// Servers returns the servers of the newest Raft configuration.
func (l StoredLog) Servers() ([]raft.Server, error) { return storedServers(l.dir, l.log) }

// storedServers returns the servers of the newest Raft configuration in the log or the snapshot, or none if there is no data.
func storedServers(dir string, log Store) (servers []raft.Server, err error) {
	defer func() {
		if p := recover(); p != nil { // Raft panics if it cannot decode a configuration
			err = corrupt(dir, dir, "%v", p)
		}
	}()
	snapshot, _, snapshotIndex, err := newestSnapshot(dir)
	if err != nil {
		return nil, err
	}
	last, err := log.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	for i := last; i > snapshotIndex; i-- {
		var entry raft.Log
		if err := log.GetLog(i, &entry); err != nil {
			return nil, corrupt(dir, dir, "entry %d of the log cannot be read: %v", i, err)
		}
		if entry.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(entry.Data).Servers, nil
		}
	}
	if snapshot == "" {
		return nil, nil
	}
	file := filepath.Join(dir, snapshotDir, snapshot, "meta.json")
	var meta raft.SnapshotMeta
	b, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(b, &meta)
	}
	if err != nil {
		return nil, corrupt(dir, file, "%v", err)
	}
	return meta.Configuration.Servers, nil
}

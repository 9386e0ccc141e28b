package consensus

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"lictor/atomicfile"
)

const peersInfoText = `If a majority of the servers is lost for good, the others cannot elect a leader.
To recover, stop every server that is left, and write the same file peers.json
into this folder of each:

[
  {"id": "<node id>", "address": "<ip>:<RPC port>", "non_voter": false}
]

with one element for each server that is left. The node id is in the file node-id
of the data directory. Then start them. The file is read and deleted at the start.
Entries that were not yet committed when the others were lost become committed,
and what only the lost servers had is lost.
`

// recoverPeers replaces the servers of the cluster by those in the file peers.json, if an
// operator has written one. It also writes the file that explains how to do that.
func (st *storage) recoverPeers(rc *raft.Config, fsm raft.FSM, trans raft.Transport) error {
	if st.dir == "" {
		return nil
	}
	info := filepath.Join(st.dir, peersInfo)
	if _, err := os.Stat(info); errors.Is(err, os.ErrNotExist) {
		if err := atomicfile.Write(info, []byte(peersInfoText), 0o600); err != nil {
			return fmt.Errorf("consensus: %w", err)
		}
	}
	file := filepath.Join(st.dir, peersFile)
	if _, err := os.Stat(file); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	servers, err := raft.ReadConfigJSON(file)
	if err != nil {
		return fmt.Errorf("consensus: %s: %w", file, err)
	}
	for _, s := range servers.Servers {
		if s.Address == trans.LocalAddr() && s.ID != rc.LocalID {
			return fmt.Errorf("consensus: %s: %s is the address of this server, whose id is %s and not %s", file, s.Address, rc.LocalID, s.ID)
		}
	}
	if !slices.ContainsFunc(servers.Servers, func(s raft.Server) bool { return s.ID == rc.LocalID }) {
		rc.Logger.Warn("this server is not in the file, and will not take part", "file", file, "id", rc.LocalID)
	}
	if err := raft.RecoverCluster(rc, fsm, st.logs, st.stable, st.snaps, trans, servers); err != nil {
		return fmt.Errorf("consensus: recover from %s: %w", file, err)
	}
	if err := os.Remove(file); err != nil {
		return fmt.Errorf("consensus: recovered from %s, which has to be deleted: %w", file, err)
	}
	rc.Logger.Info("the servers are now those of the file, which was deleted", "file", file, "servers", len(servers.Servers))
	return nil
}

// metadata is the content of the file server_metadata.json. Consul writes it at each start, without the field Lictor.
type metadata struct {
	LastSeen int64 `json:"last_seen_unix"`
	Lictor   bool  `json:"lictor,omitempty"` // Lictor has written it
}

// LastUsedByLictor reports whether Lictor was the last that used the data below dataDir. It returns false if there is none.
func LastUsedByLictor(dataDir string) (bool, error) {
	b, err := os.ReadFile(filepath.Join(dataDir, metadataFile))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	var m metadata
	if err != nil || json.Unmarshal(b, &m) != nil || !m.Lictor { // checkAge reports a damaged file
		return false, err
	}
	return boltUnchanged(filepath.Join(dataDir, "raft"))
}

// MarkUsedByLictor notes that Lictor uses the data below dataDir from now on.
func MarkUsedByLictor(dataDir string) error { return writeAge(dataDir) }

// checkAge returns ErrTooOld if this server was away for longer than limit. The other
// servers may have removed it since, and its data is out of date.
func checkAge(dataDir string, limit time.Duration) error {
	if dataDir == "" || limit <= 0 {
		return nil
	}
	file := filepath.Join(dataDir, metadataFile)
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	var m metadata
	if err := json.Unmarshal(b, &m); err != nil {
		return fmt.Errorf("consensus: %s: %w; delete it if this server was not away for longer than server_rejoin_age_max", file, err)
	}
	seen := time.Unix(m.LastSeen, 0)
	if log, err := os.Stat(filepath.Join(dataDir, "raft", boltFile)); err == nil && log.ModTime().After(seen) {
		seen = log.ModTime() // old releases of Consul leave the metadata as it is
	}
	if away := time.Since(seen); away > limit {
		return fmt.Errorf("consensus: %w: it was last seen %s ago, and server_rejoin_age_max is %s (%s); move the data directory away so that it joins as a new server, or raise server_rejoin_age_max",
			ErrTooOld, away.Round(time.Second), limit, file)
	}
	return nil
}

func writeAge(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	b, err := json.Marshal(metadata{LastSeen: time.Now().Unix(), Lictor: true})
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dataDir, metadataFile), b, 0o600)
}

// ageEvery is how often a running server updates its metadata file.
const ageEvery = time.Hour

func (n *Node) noteAge() {
	tick := time.NewTicker(ageEvery)
	defer tick.Stop()
	for {
		if err := writeAge(n.cfg.DataDir); err != nil {
			n.log.Warn("could not note that this server was seen", "file", metadataFile, "error", err)
		}
		select {
		case <-n.life.Done():
			return
		case <-tick.C:
		}
	}
}

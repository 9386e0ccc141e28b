package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"lictor/internal/atomicfile"
	"lictor/internal/folder"
	"lictor/internal/sleep"
	"lictor/internal/text/textfile"
)

// This file keeps track of when a server last ran. A server that was off for longer than server_rejoin_age_max may have been
// removed from its cluster, and must not bring its old data into that cluster.

// metadata is the content of the file server_metadata.json. Consul writes it at each start, without the field Lictor.
type metadata struct {
	LastSeen int64 `json:"last_seen_unix"`
	Lictor   bool  `json:"lictor,omitempty"` // Lictor has written it
}

// readMetadata returns nil if there is no file, and the zero value if the file is damaged. If Consul wrote the file,
// a full disk or a crash can have left it empty.
func readMetadata(dataDir string) (*metadata, error) {
	b, err := os.ReadFile(filepath.Join(dataDir, metadataFile))
	if err != nil {
		return nil, ignoreMissing(err)
	}
	var m metadata
	if textfile.Unmarshal(metadataFile, b, &m) != nil {
		return &metadata{}, nil
	}
	return &m, nil
}

// LastUsedByLictor reports whether Lictor, and not Consul, was the last program to use the data below dataDir. It
// returns false if there is no data.
func LastUsedByLictor(dataDir string) (bool, error) {
	m, err := readMetadata(dataDir)
	if m == nil || !m.Lictor {
		return false, err
	}
	return boltUnchanged(filepath.Join(dataDir, "raft"))
}

// lastSeen returns when this server last ran, or the zero time if that is not known.
func lastSeen(cfg *Config) (lastRun time.Time, err error) {
	m, err := readMetadata(cfg.DataDir)
	if m == nil {
		return lastRun, err
	}
	dir := filepath.Join(cfg.DataDir, "raft")
	// The modification times of these files are used too, because old releases of Consul do not update the metadata.
	datedFiles := []string{filepath.Join(dir, boltFile)}
	if m.LastSeen != 0 {
		lastRun = time.Unix(m.LastSeen, 0)
	} else { // readMetadata returns the zero value for a damaged file
		cfg.Log.Warn("a file is damaged, so this server assumes that it last ran when its log was last written", "file", metadataFile)
		datedFiles = append(datedFiles, filepath.Join(dir, endFile))
		files, _ := folder.Entries(filepath.Join(dir, walDir)) // if the folder cannot be read, Open reports that
		for _, f := range files {
			datedFiles = append(datedFiles, filepath.Join(dir, walDir, f.Name()))
		}
	}
	for _, file := range datedFiles {
		info, err := os.Stat(file)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return lastRun, err
		case info.ModTime().After(lastRun):
			lastRun = info.ModTime()
		}
	}
	return lastRun, nil
}

// tooOldError returns the error for a server that last ran too long ago, and whose cluster
// has other voters.
func tooOldError(cfg *Config, lastRun time.Time) error {
	now := time.Now()
	// The error suggests a higher limit, which leaves the operator at least a day to follow the advice.
	days := (now.Unix()-lastRun.Unix())/(24*60*60) + 2
	return fmt.Errorf("consensus: %w: it last ran at %s (%s), the clock says %s, and server_rejoin_age_max is %s. Nothing was changed. "+
		"If the clock is wrong, fix it. "+
		"If all servers were down, or the clock was wrong before, keep the data: "+
		"start each server once with server_rejoin_age_max = \"%dh\". "+
		"If the other servers will not come back, recover as described in %s. "+
		"Only if the other servers are running and have a leader, move the folder %s away, and this server joins them as a new one. "+
		"That loses all data that no other server has",
		ErrTooOld, lastRun.UTC().Format(time.RFC3339), filepath.Join(cfg.DataDir, metadataFile), now.UTC().Format(time.RFC3339),
		cfg.RejoinAgeMax, 24*days, filepath.Join(cfg.DataDir, "raft", peersInfo), filepath.Join(cfg.DataDir, "raft"))
}

// MarkUsedByLictor records in the metadata file that Lictor uses the data below dataDir at the current time.
func MarkUsedByLictor(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	b, err := json.Marshal(metadata{LastSeen: time.Now().Unix(), Lictor: true})
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dataDir, metadataFile), b, 0o600)
}

const (
	lastSeenEvery = time.Hour   // between two updates of the metadata file, by the wall clock
	clockEvery    = time.Minute // between two looks at the wall clock, which somebody may have corrected
)

// RefreshLastSeen keeps the metadata file up to date, until ctx ends.
func (st *Storage) RefreshLastSeen(ctx context.Context) {
	var lastWritten time.Time
	for {
		now := time.Now().Round(0) // without the monotonic reading
		if now.Sub(lastWritten).Abs() >= lastSeenEvery {
			lastWritten = now
			if err := MarkUsedByLictor(st.dataDir); err != nil {
				st.log.Warn("could not record when this server last ran", "file", metadataFile, "error", err)
			}
		}
		if !sleep.Tick(ctx, clockEvery) {
			return
		}
	}
}

package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"lictor/internal/atomicfile"
)

// endRecord is the content of the file end.json, which a node writes when it shuts down. If the log is shorter at the
// next start, entries were lost. Without this file, the loss of the last entries would look like a torn write.
type endRecord struct {
	LastIndex  uint64 `json:"last_index"`
	LogMayMove bool   `json:"log_may_move,omitzero"` // see Storage.mayDropRaftDB
	Progress
}

// Progress says how far a server has applied its log. It is zero if that is not known. Term is the term of the entry
// Applied, or 0 if a snapshot has replaced that entry. Contact is when the state last had all committed entries.
type Progress struct {
	Applied uint64    `json:"applied,omitzero"`
	Term    uint64    `json:"applied_term,omitzero"`
	Contact time.Time `json:"last_contact,omitzero"`
}

// checkEnd returns an error if the log has become shorter than end.json says. Otherwise it sets st.PreviousRun and st.logMayMove.
// lastIndex and lastTerm describe the last entry of the log. A shorter log is accepted in two cases:
//   - The newest snapshot, which ends at snapshotIndex, covers the missing entries.
//   - The last entry has a later term than end.json. Lictor deletes end.json at each start, so this is taken as a sign that
//     Consul has run here since, and Consul may have shortened the log.
func (st *Storage) checkEnd(lastIndex, lastTerm, snapshotIndex uint64) error {
	file := filepath.Join(st.Dir, endFile)
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	var end endRecord
	if err := json.Unmarshal(b, &end); err != nil {
		return corrupt(st.Dir, file, "%v", err)
	}
	usedByConsulSince := end.Term != 0 && lastTerm > end.Term
	if max(lastIndex, snapshotIndex) < end.LastIndex && !usedByConsulSince {
		logName := walDir
		if st.bolt() != nil {
			logName = boltFile
		}
		return logShortenedError(st.Dir, filepath.Join(st.Dir, logName), lastIndex, end.LastIndex)
	}
	st.PreviousRun = end.Progress
	// A log with another end was replaced or used by Consul since, and may belong to a new takeover.
	st.logMayMove = end.LogMayMove && lastIndex == end.LastIndex
	return nil
}

// CloseCleanly closes the log and writes end.json. caughtUp says whether the state has caught up with a leader since the start.
func (st *Storage) CloseCleanly(p Progress, caughtUp bool) error {
	if st.Dir == "" {
		return nil
	}
	logMayMove := st.mayDropRaftDB(caughtUp)
	st.verifyVote()
	lastIndex, err := st.Logs.LastIndex()
	err = errors.Join(err, st.Close())
	if err != nil {
		return err // write no end.json: a failed truncation may have reached the disk, and made the log shorter than lastIndex
	}
	b, _ := json.Marshal(endRecord{lastIndex, logMayMove, p})
	return atomicfile.Write(filepath.Join(st.Dir, endFile), b, 0o600)
}

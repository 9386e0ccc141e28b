package consensus

import (
	"fmt"
	"path/filepath"
)

// corrupt returns the error for a damaged file below dir (DATA/raft). This server may have the only copy of the data,
// so the advice in the error begins with the remedies that lose no data.
func corrupt(dir, file, format string, args ...any) error {
	firstRemedy := "" // only two kinds of files have a remedy that is simpler than a copy from before the damage
	switch folder := filepath.Dir(file); {
	case file == filepath.Join(dir, endFile):
		firstRemedy = fmt.Sprintf("delete %s, which has no data of the cluster; or ", file)
	case filepath.Dir(folder) == filepath.Join(dir, snapshotDir):
		firstRemedy = fmt.Sprintf("move only %s away, which works if the log still has all entries after the snapshot before; or ", folder)
	}
	return fmt.Errorf("consensus: %s is %w: %s; nothing was changed: keep a copy of %s, then %sput back a copy from before the damage. "+
		"If the other servers run and have a leader, you can instead move that folder away: the leader fills this server again. "+
		"On the only server, that loses all data, and you need a backup (lictor snapshot restore)",
		file, ErrCorrupt, fmt.Sprintf(format, args...), dir, firstRemedy)
}

// logShortenedError returns the error for a log that ends at lastIndex, but ended at lastAtStop when the server
// stopped.
func logShortenedError(dir, logPath string, lastIndex, lastAtStop uint64) error {
	err := corrupt(dir, logPath, "the log ends with entry %d, and ended with entry %d when this server stopped", lastIndex, lastAtStop)
	return fmt.Errorf("%w. To go on there without the last entries, delete %s", err, filepath.Join(dir, endFile))
}

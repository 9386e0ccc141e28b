package gossip

import (
	"os"
	"runtime"
	"time"
)

// checkEvery is how often the pool checks its snapshot file and its keys.
const checkEvery = time.Second

// maintain does the regular work of the pool until it stops. It looks after the keys, and joins again when it is asked to.
// It also restricts the permissions of Serf's snapshot, which Serf replaces from time to time with a file that
// everybody can read.
func (p *Pool) maintain() {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-p.rejoinNow:
			p.loops.Go(p.rejoin)
			continue
		case <-tick.C:
		}
		if err := restrict(p.cfg.SnapshotPath); err != nil && p.link.limit.Allow("snapshot", "") {
			p.log.Error("others may read the snapshot", "file", p.cfg.SnapshotPath, "error", err)
		}
		p.followOthers()
		p.noteUse()
	}
}

// restrict lets only the owner of a file read it.
func restrict(path string) error {
	st, err := os.Lstat(path)
	if err != nil || !isExposed(st) {
		return nil // there is nothing to do
	}
	return os.Chmod(path, 0o600)
}

// isExposed reports whether users other than the owner may use a file.
func isExposed(st os.FileInfo) bool {
	return st.Mode().IsRegular() && st.Mode().Perm()&0o077 != 0 && runtime.GOOS != "windows"
}

package gossip

import "time"

// maintainInterval is how often the pool checks its snapshot file and its keys.
const maintainInterval = time.Second

// maintain does the periodic work of the pool until the pool stops. It switches to the key that the other members use,
// records that the keys are in use, and starts rejoin on request. It also restricts the mode of Serf's snapshot, which
// Serf replaces from time to time with a world-readable file.
func (p *Pool) maintain() {
	tick := time.NewTicker(maintainInterval)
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
		if err := restrictToOwner(p.cfg.SnapshotPath); err != nil && p.link.limit.Allow("snapshot", "") {
			p.log.Error("others may read the snapshot", "file", p.cfg.SnapshotPath, "error", err)
		}
		p.followKeyOfOtherMembers()
		p.persistKeyUse()
	}
}

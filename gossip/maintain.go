package gossip

import (
	"time"

	"lictor/internal/sleep"
)

// maintainInterval is how often the pool checks its snapshot file and its keys.
const maintainInterval = time.Second

// maintain does the periodic work of the pool until the pool stops. It switches to the key that the other members use,
// drops the keys that they have removed, records that the keys are in use, and rechecks faults. It also restricts the mode of Serf's
// snapshot, which Serf replaces from time to time with a world-readable file.
func (p *Pool) maintain() {
	tick := time.NewTimer(sleep.Aligned(maintainInterval))
	defer tick.Stop()
	recheck := time.NewTimer(sleep.Aligned(recheckInterval))
	defer recheck.Stop()
	measure := time.NewTimer(sleep.Aligned(queueMetricInterval))
	defer measure.Stop()
	var cleanup keyCleanup
	for {
		select {
		case <-p.stop:
			return
		case <-recheck.C:
			recheck.Reset(sleep.Aligned(recheckInterval))
			p.recheckFaults()
			continue
		case <-measure.C:
			measure.Reset(sleep.Aligned(queueMetricInterval))
			p.measureNewsQueue()
			continue
		case <-p.joinSucceeded:
			p.cleanUpKeys(&cleanup)
			continue
		case cleanup.finished = <-cleanup.running:
			cleanup.running = nil
			continue
		case <-tick.C:
			tick.Reset(sleep.Aligned(maintainInterval))
		}
		_ = restrictToOwner(p.cfg.SnapshotPath) // as in secureDir
		p.followKeyOfOtherMembers()
		p.cleanUpKeys(&cleanup)
		p.persistKeyUse()
	}
}

package gossip

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Every member passes on the query of a cleanup, so the number of queries in a second must not grow with the pool.
func TestKeyCleanupsAreSpread(t *testing.T) {
	t.Parallel()
	start := time.Now()
	for _, size := range []int{1, keyCleanupsAtOnce, 500, 5000} {
		atOnce, perStep := 0, map[time.Duration]int{}
		for range size {
			var c keyCleanup
			if c.isDue(size, start) {
				atOnce++
				continue
			}
			wait := c.due.Sub(start)
			perStep[wait.Truncate(keyCleanupEvery)]++
			if wait > time.Duration(size)*keyCleanupEvery || c.isDue(size, start.Add(wait-1)) || !c.isDue(size, start.Add(wait)) {
				t.Fatalf("%d members: an attempt that is planned after %s is too late, or is not due then", size, wait)
			}
		}
		if isSmall := size <= keyCleanupsAtOnce; (isSmall && atOnce != size) || atOnce > 4*keyCleanupsAtOnce {
			t.Errorf("%d members: %d ask at once", size, atOnce)
		}
		for wait, n := range perStep {
			if n > keyCleanupsAtOnce {
				t.Errorf("%d members: %d ask after %s", size, n, wait)
			}
		}
	}
}

// A trust statement names only keys that have been in use. So the cleanup of the others must go on after DropKeys.
func TestDropKeysLeavesTheCleanup(t *testing.T) {
	t.Parallel()
	primary, used, spare := NewKey(), NewKey(), NewKey()
	c, _ := config("a", primary)
	c.Keyring.Path = filepath.Join(t.TempDir(), "local.keyring")
	if err := os.WriteFile(c.Keyring.Path, encodeKeyring(newKeys(primary, used, spare)), 0o600); err != nil {
		t.Fatal(err)
	}
	p := open(t, c)
	err := p.DropKeys([]string{Fingerprint(used)})
	if e := p.link.encryption.Load(); err != nil || e.keys.has(used) || e.follower == nil {
		t.Errorf("%v; the pool has %d keys, and looks for removed ones: %t", err, len(e.keys.raw), e.follower != nil)
	}
}

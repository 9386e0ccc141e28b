//go:build linux && network

package network

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

var goodDay = flag.Duration("good-day", 0, "how long TestGoodDay lasts; it is skipped without this flag")

// Short timers must not cost anything while no server fails. This test counts elections and failed requests in clusters that have
// a busy machine or a bad network. It fails if there is an election.
func TestGoodDay(t *testing.T) {
	if *goodDay == 0 {
		t.Skip("make good-day runs it")
	}
	needNamespaces(t)
	for name, hinder := range map[string]func(*cluster){
		"busy":  (*cluster).keepMachineBusy,
		"loss":  func(c *cluster) { c.drop("numgen random mod 100 < 20") },
		"delay": func(c *cluster) { c.delay(100 * time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, encrypted)
			c.start()
			var failed atomic.Int64
			l := c.startLoad(func(method string, begun time.Time, err error) bool {
				t.Logf("%s after %.1f s: %v", method, time.Since(begun).Seconds(), err)
				failed.Add(1)
				return true
			})
			before, begun := c.term(), time.Now()
			hinder(c)
			time.Sleep(*goodDay) // real time: the length of the measurement
			elections := c.term() - before
			fmt.Printf("%s: %d elections and %d failed requests in %s; the longest time without a write was %.1f s\n",
				name, elections, failed.Load(), *goodDay, l.local.Gap(begun, load.Write).Seconds())
			if elections > 0 {
				t.Errorf("the term has risen by %d", elections)
			}
			l.finish()
		})
	}
}

// term returns the highest Raft term of the servers. Each election raises it, also one that nobody wins.
func (c *cluster) term() (highest int) {
	for _, s := range c.servers {
		var self struct {
			Stats struct{ Raft struct{ Term string } }
		}
		harness.Must(c.t, s.GetJSON("/v1/agent/self", &self))
		term, err := strconv.Atoi(self.Stats.Raft.Term)
		harness.Must(c.t, err)
		highest = max(highest, term)
	}
	return highest
}

// keepMachineBusy takes all processors, and writes to the disk of the servers without a pause, until the test ends.
func (c *cluster) keepMachineBusy() {
	for range runtime.NumCPU() {
		loop := exec.CommandContext(c.t.Context(), "sh", "-c", "while :; do :; done")
		harness.Must(c.t, loop.Start())
		c.t.Cleanup(func() { loop.Wait() })
	}
	file, err := os.Create(filepath.Join(c.Dir, "busy"))
	harness.Must(c.t, err)
	block := make([]byte, 8<<20)
	rand.Read(block)
	done := make(chan struct{})
	c.t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		defer file.Close()
		for c.t.Context().Err() == nil {
			_, err := file.WriteAt(block, 0)
			if err == nil {
				err = file.Sync()
			}
			if err != nil {
				c.t.Errorf("keep the disk busy: %v", err)
				return
			}
		}
	}()
}

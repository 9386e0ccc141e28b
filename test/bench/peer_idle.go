package main

import (
	"errors"
	"fmt"
	"time"

	"lictor/test/harness/launch"
)

// This file has the rows of the comparison for clusters that get no requests.

var idleRows = []string{"cpu-leader", "cpu-follower", "cpu-client", "idle-server", "idle-client", "failover"}

// idleTime is how long an idle agent runs before its memory counts. By then it has collected its garbage, which Go does at least
// every two minutes, and has done all that it does regularly.
const idleTime = 150 * time.Second

// idleWindow is the time over which the processor time of idle agents is measured.
const idleWindow = 30 * time.Second

// measureIdle needs clusters that have been idle since started. It ends by killing their leaders.
func (c *comparison) measureIdle(clusters []*cluster, started time.Time) (err error) {
	time.Sleep(idleTime - idleWindow - time.Since(started)) // real time: the age at which agents are measured
	if err := c.measureIdleCPU(clusters); err != nil {
		return err
	}
	for i, cl := range clusters {
		figures := c.contenders[i].figures
		if figures["idle-client"], err = cl.meanMemory(anonymous, cl.client); err != nil {
			return err
		}
		if figures["idle-server"], err = cl.meanMemory(anonymous, cl.servers()...); err != nil {
			return err
		}
		if !c.wants("failover") {
			continue
		}
		if figures["failover"], err = cl.killLeader(); err != nil {
			return fmt.Errorf("failover: %s: %w", c.contenders[i].title, err)
		}
	}
	return nil
}

// measureIdleCPU measures all agents during the same time, because the cost of a wake-up depends on what else the machine does.
func (c *comparison) measureIdleCPU(clusters []*cluster) (err error) {
	before := map[*launch.Process]time.Duration{}
	for _, cl := range clusters {
		if cl.leader, err = cl.currentLeader(); err != nil {
			return err
		}
		for _, agent := range cl.agents {
			if before[agent], err = cpu([]*launch.Process{agent}); err != nil {
				return err
			}
		}
	}
	time.Sleep(idleWindow) // real time: the length of the measurement
	for i, cl := range clusters {
		figures := c.contenders[i].figures
		for k, agent := range cl.agents {
			after, err := cpu([]*launch.Process{agent})
			if err != nil {
				return err
			}
			switch msPerSecond := 1000 * float64(after-before[agent]) / float64(idleWindow); cl.ips[k] {
			case cl.leader:
				figures["cpu-leader"] = msPerSecond
			case cl.client:
				figures["cpu-client"] = msPerSecond
			default:
				figures["cpu-follower"] += msPerSecond / float64(len(cl.servers())-1)
			}
		}
	}
	return nil
}

// killLeader returns the milliseconds until a write through the client agent succeeds. A write begins every 20 ms.
func (c *cluster) killLeader() (float64, error) {
	write := func() error { return expect("PUT", "http://"+c.client+":8500/v1/kv/failover", storedValue, "true", 1) }
	if err := write(); err != nil {
		return 0, err
	}
	killed := time.Now()
	c.process(c.leader).Kill()
	written := make(chan time.Duration, 1)
	for time.Since(killed) < time.Minute {
		go func() {
			if write() != nil {
				return
			}
			select {
			case written <- time.Since(killed):
			default:
			}
		}()
		select {
		case took := <-written:
			return took.Seconds() * 1000, nil
		case <-time.After(20 * time.Millisecond):
		}
	}
	return 0, errors.New("no write has succeeded within a minute")
}

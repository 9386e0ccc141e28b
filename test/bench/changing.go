package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"lictor/gossip"
	"lictor/internal/atomicfile"
	"lictor/test/harness/launch"
)

// fleet is a plaintext cluster, which becomes strict and then changes its gossip key.
type fleet struct {
	name     string
	dcs      []int   // agents of each datacenter, three of them servers
	keyAim   float64 // milliseconds for a change of the key
	strict   float64 // seconds from plaintext to strict; 0 means that this is not measured
	networks string
}

var fleets = []fleet{
	{"21 agents in two datacenters", []int{11, 10}, 500, 10, "127.92."},
	{"81 agents in one datacenter", []int{81}, 1000, 0, "127.93."},
}

// changing measures how long a running cluster takes from plaintext to strict, and for a new gossip key.
func changing(dir, bin, _ string) (rows []row, err error) {
	for _, f := range fleets {
		more, err := f.measure(filepath.Join(dir, f.networks), bin)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}
		rows = append(rows, more...)
	}
	return rows, nil
}

func (f *fleet) measure(dir, bin string) ([]row, error) {
	var agents []*launch.Process
	defer func() {
		for _, a := range agents {
			a.Kill()
		}
	}()
	ip := func(dc, i int) string { return f.networks + strconv.Itoa(dc+1) + "." + strconv.Itoa(i+1) }
	for dc, n := range f.dcs {
		for i := range n {
			name := fmt.Sprintf("agent-%d-%d", dc+1, i+1)
			args := []string{"-node=" + name, fmt.Sprintf("-datacenter=dc%d", dc+1), "-bind=" + ip(dc, i), "-client=" + ip(dc, i),
				"-data-dir=" + filepath.Join(dir, name), "-log-level=warn", "-retry-join=" + ip(dc, 0)}
			if i < 3 {
				args = append(args, "-server", "-bootstrap-expect=3", "-retry-join-wan="+ip(0, 0))
			}
			cmd, err := launch.Agent{Program: bin, Flags: args}.Start()
			if err != nil {
				return nil, err
			}
			agents = append(agents, cmd)
		}
	}
	for dc, n := range f.dcs {
		err := within(3*time.Minute, func() error {
			var members []struct{ Status int }
			b, err := ask("GET", "http://"+ip(dc, 0)+":8500/v1/agent/members", "")
			if err == nil {
				err = json.Unmarshal(b, &members)
			}
			if err == nil && len(members) < n {
				err = fmt.Errorf("%d of %d agents have joined", len(members), n)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	run := func(args ...string) (time.Duration, error) {
		begin := time.Now()
		out, err := exec.Command(bin, append(args, "-http-addr="+ip(0, 0)+":8500")...).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
		}
		return time.Since(begin), err
	}
	took, err := run("secure", "-yes")
	if err != nil {
		return nil, err
	}
	var rows []row
	if f.strict > 0 {
		rows = append(rows, row{"lictor secure, from plaintext to strict: " + f.name, "s", took.Seconds(), 0, 0, f.strict})
	}
	var wall, files, spent []float64
	for range rounds {
		if err := calm(agents); err != nil {
			return nil, err
		}
		before, err := cpu(agents)
		if err != nil {
			return nil, err
		}
		took, err := run("keyring", "-rotate")
		if err != nil {
			return nil, err
		}
		after, err := cpu(agents)
		if err != nil {
			return nil, err
		}
		floor, err := f.writeKeyrings(dir)
		if err != nil {
			return nil, err
		}
		wall, files = append(wall, took.Seconds()*1e3), append(files, floor.Seconds()*1e3)
		spent = append(spent, (after-before).Seconds()*1e3/float64(len(agents)))
	}
	return append(rows,
		row{"CPU of each agent for a new gossip key: " + f.name, "ms", median(spent), 0, 0, 20},
		row{"time for a new gossip key: " + f.name, "ms", median(wall), 0, 0, f.keyAim},
		row{"its keyring files alone, written one after the other on this machine's disk", "ms", median(files), 0, 0, f.keyAim},
	), nil
}

// calm waits until agents have told each other about the last change, and have little to do.
func calm(agents []*launch.Process) error {
	return within(time.Minute, func() error {
		before, err := cpu(agents)
		if err != nil {
			return err
		}
		time.Sleep(time.Second) // real time: the length of a measurement
		after, err := cpu(agents)
		if each := (after - before) / time.Duration(len(agents)); err == nil && each > 10*time.Millisecond {
			err = fmt.Errorf("each agent still takes %s of processor time a second", each)
		}
		return err
	})
}

// writeKeyrings writes as many keyring files as a change of the key does: three for each pool of each agent.
func (f *fleet) writeKeyrings(dir string) (time.Duration, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	begin := time.Now()
	for _, n := range f.dcs {
		for range 3 * (n + 3) { // servers are in two pools
			if err := atomicfile.Write(filepath.Join(dir, "keyring"), gossip.NewKey(), 0o600); err != nil {
				return 0, err
			}
		}
	}
	return time.Since(begin), nil
}

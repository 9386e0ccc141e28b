package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"lictor/test/harness/launch"
)

// newAgents is how many agents join at the same time.
const newAgents = 200

// joining measures what a new agent costs the leader, and how long it takes until many agents
// have joined with one token.
func joining(dir, bin, _ string) ([]row, error) {
	cpu, err := enrolCost()
	if err != nil {
		return nil, err
	}
	seconds, each, err := joinTogether(dir, bin)
	return []row{
		{"enrolment of an agent at the leader, without the TLS handshake and the disk (median of 5)", "µs", cpu, 0, 0, 2000},
		{fmt.Sprintf("%d agents that are started together and join with one token, until the server sees all of them alive", newAgents),
			"s", seconds, 0, 0, 120},
		{"CPU of each of them in that time", "ms", each, 0, 0, 1000},
	}, err
}

var enrolLine = regexp.MustCompile(`(?m)^BenchmarkEnrol.* ([\d.]+) ns/op`)

func enrolCost() (micros float64, err error) {
	out, err := exec.Command("go", "test", "-run", "^$", "-bench", "^BenchmarkEnrol$", "-count", strconv.Itoa(rounds),
		"./agent/server/trust").CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("BenchmarkEnrol: %w\n%s", err, out)
	}
	var found []float64
	for _, m := range enrolLine.FindAllStringSubmatch(string(out), -1) {
		ns, err := strconv.ParseFloat(m[1], 64)
		if err != nil {
			return 0, err
		}
		found = append(found, ns/1e3)
	}
	if len(found) != rounds {
		return 0, fmt.Errorf("BenchmarkEnrol: no ns/op in\n%s", out)
	}
	return median(found), nil
}

// joinTogether founds a cluster, and returns the seconds from the start of the first new agent
// until all are members. It also returns the processor time that each of them took, in
// milliseconds.
func joinTogether(dir, bin string) (seconds, each float64, err error) {
	const network = "127.91.9."
	server := network + "1"
	var agents []*launch.Process
	defer func() {
		for _, a := range agents {
			a.Kill()
		}
	}()
	begin := func(i int, args ...string) error {
		ip := network + strconv.Itoa(i)
		flags := append([]string{"-node=agent-" + strconv.Itoa(i), "-bind=" + ip, "-client=" + ip,
			"-data-dir=" + filepath.Join(dir, "joining", strconv.Itoa(i)), "-log-level=warn"}, args...)
		cmd, err := launch.Agent{Program: bin, Flags: flags}.Start()
		if err == nil {
			agents = append(agents, cmd)
		}
		return err
	}
	if err := begin(1, "-server", "-authority"); err != nil {
		return 0, 0, err
	}
	var token []byte
	err = within(10*time.Second, func() (err error) {
		token, err = exec.Command(bin, "join-token", "create", "-http-addr="+server+":8500", "-uses="+strconv.Itoa(newAgents)).Output()
		return err
	})
	if err != nil {
		return 0, 0, fmt.Errorf("make a join token: %w", err)
	}
	start := time.Now()
	for i := range newAgents {
		if err := begin(i+2, "-retry-join="+server, "-join-token="+strings.TrimSpace(string(token))); err != nil {
			return 0, 0, err
		}
	}
	err = within(5*time.Minute, func() error {
		const alive = 1
		var members []struct{ Status int }
		b, err := ask("GET", "http://"+server+":8500/v1/agent/members", "")
		if err == nil {
			err = json.Unmarshal(b, &members)
		}
		n := -1 // without the server
		for _, m := range members {
			if m.Status == alive {
				n++
			}
		}
		if err == nil && n < newAgents {
			err = fmt.Errorf("%d of %d agents have joined", n, newAgents)
		}
		return err
	})
	seconds = time.Since(start).Seconds()
	used, failed := cpu(agents[1:])
	return seconds, float64(used.Milliseconds()) / newAgents, errors.Join(err, failed)
}

// within calls do until it returns nil, for at most d.
func within(d time.Duration, do func() error) error {
	for end := time.Now().Add(d); ; time.Sleep(100 * time.Millisecond) { // real time: the pause between two attempts
		if err := do(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

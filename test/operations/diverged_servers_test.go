package operations

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// Servers get a wrong value that no checksum shows. Health names them, and the remedies that it gives work.
func TestServersWithDifferentData(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.MayDiverge = true
	servers := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")}
	for _, s := range servers {
		harness.Configure(t, s, harness.SteadyLeader, harness.Keys{
			"autopilot":        harness.Keys{"server_stabilization_time": "100ms"},
			"bootstrap_expect": 3, "raft_logstore": harness.Keys{"verification": harness.Keys{"interval": "100ms"}},
			"telemetry": harness.Keys{"prometheus_retention_time": "1m"}, "log_level": "debug",
		})
	}
	harness.Must(t, c.StartAll())
	s1, s2, s3 := servers[0], servers[1], servers[2]
	harness.Await(t, "a write", func() error { _, err := s1.Do("PUT", "/v1/kv/k", []byte("value-right")); return err })

	cli := func(a *harness.Agent, command string, args ...string) (harness.Result, error) {
		return c.CLI(c.Dir, slices.Concat(strings.Fields(command), []string{"-http-addr=" + a.Addr(harness.HTTPPort)}, args)...)
	}
	run := func(a *harness.Agent, command string, args ...string) {
		t.Helper()
		harness.Await(t, command, func() error {
			r, err := cli(a, command, args...)
			if err != nil || r.Code != 0 {
				return fmt.Errorf("%+v, %v", r, err)
			}
			return nil
		})
	}
	health := func(code int, want string) {
		t.Helper()
		harness.Await(t, "health to say "+want, func() error {
			r, err := cli(s1, "health")
			if r.Code != code || !strings.Contains(r.Stdout, want) {
				return fmt.Errorf("%+v, %v", r, err)
			}
			return nil
		})
	}
	answers := func(a *harness.Agent, path, want string) {
		t.Helper()
		harness.Await(t, a.Name+" to answer "+want, func() error {
			if body, err := a.Get(path); !bytes.Contains(body, []byte(want)) {
				return fmt.Errorf("%.200q, %v", body, err)
			}
			return nil
		})
	}
	restart := func(a *harness.Agent, meanwhile func()) {
		t.Helper()
		_, err := a.Stop(syscall.SIGINT)
		harness.Must(t, err)
		meanwhile()
		harness.Must(t, a.Return())
	}
	const value = "/v1/kv/k?stale&raw"
	damage := func(a *harness.Agent, wrong string) {
		t.Helper()
		answers(a, value, "value-right")
		run(a, "snapshot save", "-stale", filepath.Join(t.TempDir(), "snap")) // which leaves a snapshot in its data_dir
		restart(a, func() { replaceInSnapshots(t, a, "value-right", wrong) })
		answers(a, value, wrong)
	}

	damage(s3, "value-wrong")
	health(2, "s3 has other data than the majority of the servers (in: kvs).\n  Stop s3, move the folder raft")
	harness.Await(t, "s3 to lead, and to report itself", func() error { // on a busy machine, it may win or lose an election at any time
		if harness.LeaderOf(t, c) != s3 {
			r, err := cli(s1, "operator raft transfer-leader", "-id", nodeIDIn(t, s3))
			return fmt.Errorf("it did not lead, and the transfer has ended with %+v, %v", r, err)
		}
		const gauge = `consul_server_problem{kind="data-differs",server="s3"} 1`
		if metrics, err := s3.Get("/v1/agent/metrics?format=prometheus"); !bytes.Contains(metrics, []byte(gauge)) {
			return fmt.Errorf("its metrics lack %s: %v", gauge, err)
		}
		return nil
	})
	harness.WantLog(t, s3, 0, `\[ERROR\].*s3 has other data`)
	marks := []int{s1.Log().Mark(), s2.Log().Mark()}
	restart(s3, func() { harness.Must(t, os.RemoveAll(filepath.Join(s3.DataDir(), "raft"))) })
	answers(s3, value, "value-right")
	harness.Await(t, "all servers to be compared", func() error {
		for i, s := range servers[:2] {
			if strings.Contains(s.Log().Since(marks[i]), "have the same data: servers=3") {
				return nil
			}
		}
		return errors.New("no leader has logged it")
	})
	health(0, "Everything is healthy")

	damage(s2, "value-other")
	damage(s3, "value-wrong")
	health(2, "The servers s1, s2, s3 have different data, and no majority agrees")
	file := filepath.Join(t.TempDir(), "right.snap")
	run(s1, "snapshot save", "-stale", file)
	run(s1, "snapshot restore", file)
	for _, s := range servers {
		answers(s, value, "value-right")
	}
	health(0, "Everything is healthy")
}

func nodeIDIn(t *testing.T, a *harness.Agent) string {
	t.Helper()
	id, err := os.ReadFile(filepath.Join(a.DataDir(), "node-id"))
	harness.Must(t, err)
	return strings.TrimSpace(string(id))
}

// replaceInSnapshots replaces a text in the snapshots of a stopped server by one of the same length, and corrects their checksums.
func replaceInSnapshots(t *testing.T, a *harness.Agent, from, to string) {
	t.Helper()
	folders, err := filepath.Glob(filepath.Join(a.DataDir(), "raft", "snapshots", "*"))
	harness.Must(t, err)
	for _, folder := range folders {
		stateFile, metaFile := filepath.Join(folder, "state.bin"), filepath.Join(folder, "meta.json")
		state, err := os.ReadFile(stateFile)
		harness.Must(t, err)
		state = bytes.ReplaceAll(state, []byte(from), []byte(to))
		harness.Must(t, os.WriteFile(stateFile, state, 0o600))

		text, err := os.ReadFile(metaFile)
		harness.Must(t, err)
		var meta map[string]any
		harness.Must(t, json.Unmarshal(text, &meta))
		sum := crc64.New(crc64.MakeTable(crc64.ECMA))
		sum.Write(state)
		meta["CRC"] = sum.Sum(nil)
		text, err = json.Marshal(meta)
		harness.Must(t, err)
		harness.Must(t, os.WriteFile(metaFile, text, 0o600))
	}
}

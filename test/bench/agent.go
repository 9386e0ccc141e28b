package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/test/harness/launch"
)

// Building the program, starting one agent, and reading its memory.

// Addresses of the two agents; the ports are the defaults.
const (
	serverIP = "127.91.7.1"
	clientIP = "127.91.7.2"
)

// build builds the stripped binary in a folder of its own, which is the caller's
// to remove. If LICTOR_BENCH_BIN is set, it returns the program at that absolute path instead.
func build() (dir, bin string, err error) {
	if dir, err = os.MkdirTemp("", "lictor-bench-"); err != nil {
		return "", "", err
	}
	if bin = os.Getenv("LICTOR_BENCH_BIN"); bin != "" {
		return dir, bin, nil
	}
	bin = filepath.Join(dir, "lictor")
	cmd := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", bin, ".")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return dir, "", fmt.Errorf("build: %w\n%s", err, out)
	}
	return dir, bin, nil
}

// starts measures how large the binary is, and how fast agents are there.
func starts(dir, bin, key string) ([]row, error) {
	const times, mega = 7, 1e6
	st, err := os.Stat(bin)
	if err != nil {
		return nil, err
	}
	var ready, answers []float64
	for i := range times {
		server, ms, err := start(dir, bin, "server", serverIP, key)
		if err != nil {
			return nil, err
		}
		ready = append(ready, ms)
		if i < times-1 {
			server.Kill()
			os.RemoveAll(filepath.Join(dir, "server"))
			continue
		}
		defer server.Kill()
	}
	for range times {
		client, ms, err := start(dir, bin, "client", clientIP, key)
		if err != nil {
			return nil, err
		}
		answers = append(answers, ms)
		client.Kill()
	}
	return []row{
		{"size of the stripped binary", "MB", float64(st.Size()) / mega, 0, 0, 34},
		{"start of a single new server until it has taken a write (median of 7)", "ms", median(ready), 0, 0, 300},
		{"start of a client agent until its API answers (median of 7)", "ms", median(answers), 0, 0, 100},
	}, nil
}

func prepare(dir, bin string) (key string, err error) {
	for _, args := range [][]string{
		{"tls", "ca", "create"}, {"tls", "cert", "create", "-server"}, {"tls", "cert", "create", "-client"},
	} {
		cmd := exec.Command(bin, args...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%v: %w\n%s", args, err, out)
		}
	}
	out, err := exec.Command(bin, "keygen").Output()
	return strings.TrimSpace(string(out)), err
}

// strictConfig returns the configuration of a server or a client that is strict in everything, with the certificates of prepare. It is
// valid for Lictor, and for Consul 1.7 and later.
func strictConfig(kind, name, ip, dataDir, key string) map[string]any {
	return map[string]any{
		"node_name": name, "server": kind == "server", "data_dir": dataDir, "bind_addr": ip, "client_addr": ip,
		"encrypt": key, "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true,
		"ca_file": "consul-agent-ca.pem", "cert_file": "consul-" + kind + "-dc1-0.pem", "key_file": "consul-" + kind + "-dc1-0-key.pem",
		"limits": map[string]any{"http_max_conns_per_client": 10000}, "disable_update_check": true,
	}
}

// start starts an agent and returns it with the milliseconds until its API
// answered; a server's, until it has taken a write.
func start(dir, bin, kind, ip, key string) (*launch.Process, float64, error) {
	conf := strictConfig(kind, kind, ip, filepath.Join(dir, kind), key)
	conf["retry_join"], conf["bootstrap"] = []string{serverIP}, kind == "server"
	var log bytes.Buffer
	begin := time.Now()
	cmd, err := launch.Agent{Program: bin, Dir: dir, ConfigFile: filepath.Join(dir, kind+".json"), Config: conf, Output: &log}.Start()
	if err != nil {
		return nil, 0, err
	}
	const patience = 10 * time.Second
	for time.Since(begin) < patience {
		method, path := "GET", "/v1/agent/version"
		if kind == "server" {
			method, path = "PUT", "/v1/kv/ready"
		}
		if _, err := ask(method, "http://"+ip+":8500"+path, ""); err == nil {
			return cmd, float64(time.Since(begin).Microseconds()) / 1e3, nil
		}
		time.Sleep(time.Millisecond) // real time: the resolution of the measurement
	}
	cmd.Kill()
	return nil, 0, fmt.Errorf("the %s's API did not answer:\n%s", kind, log.String())
}

// settled is the resident memory once it has stopped growing: the same within
// one percent for five seconds.
func settled(pid int) (float64, error) {
	const window, attempts = 5, 60
	var last []float64
	for range attempts {
		time.Sleep(time.Second) // real time: the interval between samples
		v, err := resident(pid)
		if err != nil {
			return 0, err
		}
		last = append(last, v)
		if n := len(last); n >= window && slices.Max(last[n-window:]) < 1.01*slices.Min(last[n-window:]) {
			return v, nil
		}
	}
	return last[len(last)-1], nil
}

func resident(pid int) (float64, error) { return memoryField(pid, "VmRSS") }

// anonymous returns the resident memory without the pages of the program and of other files, which the kernel can drop at any time.
func anonymous(pid int) (float64, error) { return memoryField(pid, "RssAnon") }

func memoryField(pid int, name string) (float64, error) {
	size, err := launch.Memory(pid, name)
	return float64(size), err
}

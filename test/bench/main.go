// Command bench measures the figures of README.md and docs/benchmarks.md, and prints a table:
// each figure beside the floor that was measured in the same run. Run it with
// make bench, on Linux.
//
// The costs of calls come from the Go benchmarks beside the code, as CPU time
// of the process per operation; the costs of requests, memory, size and start are
// those of the stripped binary, run as whole agents.
//
// The part peer compares Lictor with the program that LICTOR_BENCH_PEER names.
package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/test/harness/launch"
)

func main() {
	what, run := "", run
	if len(os.Args) > 1 {
		what = os.Args[1]
	}
	switch what {
	case "floor":
		run = serveFloor
	case "dnsfloor":
		run = serveDNSFloor
	case "peer": // Lictor beside Consul, or beside another build
		run = func() error { return comparePeer(os.Args[2:]) }
	case "dns": // the rows of DNS alone
		run = dnsOnly
	case "requests": // the rows of single requests alone
		run = only(func(dir, bin, _ string) ([]row, error) { return requests(dir, bin) })
	case "waiting": // the rows of callers that wait alone
		run = only(waiting)
	case "reads": // what each way to answer a read saves
		run = only(reads)
	case "watchers": // many callers that wait for a service which changes all the time
		run = only(manyWatchers)
	case "lookups": // DNS questions about large services
		run = only(lookups)
	case "writing": // writes while others wait
		run = only(writing)
	case "loading": // a million keys alone
		run = func() error {
			rows, err := loading()
			if err == nil {
				printRows(rows)
			}
			return err
		}
	case "fastpaths": // what the fast paths for KV data save
		run = func() error {
			rows, err := fastPaths()
			if err == nil {
				printRows(rows)
			}
			return err
		}
	case "data": // the rows of many keys and services alone
		run = only(dataRows)
	case "services": // one agent with thousands of services alone
		run = only(serviceGrowth)
	case "joining": // the rows of agents that join with a token alone
		run = only(joining)
	case "access": // access control alone
		run = only(accessing)
	case "audit": // the audit log alone
		run = only(auditing)
	case "areas": // network areas alone
		run = only(linked)
	case "changing": // lictor secure and keyring -rotate alone
		run = only(changing)
	case "failover": // faults of servers and of the network alone
		run = func() error {
			printRows(nil)
			return failover(printRow)
		}
	case "starts": // size and start alone
		run = only(starts)
	case "soak":
		run = func() error {
			names := int64(soakNames)
			if len(os.Args) > 2 {
				var err error
				if names, err = strconv.ParseInt(os.Args[2], 10, 64); err != nil {
					return err
				}
			}
			return soak(names)
		}
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// row is one line of the table.
type row struct {
	what, unit   string
	value, floor float64
	ratio        float64 // 0: an aim that stands for itself
	aim          float64 // a ratio where there is a floor, else a bound
}

func run() error {
	rows, err := calls()
	if err != nil {
		return err
	}
	fast, err := fastPaths()
	if err != nil {
		return err
	}
	load, err := loading()
	if err != nil {
		return err
	}
	more, err := agents()
	if err != nil {
		return err
	}
	printRows(slices.Concat(rows, fast, load, more))
	return failover(printRow)
}

// only prints the rows of one measurement, and nothing else.
func only(measure func(dir, bin, key string) ([]row, error)) func() error {
	return func() error {
		dir, bin, err := build()
		if dir != "" {
			defer os.RemoveAll(dir)
		}
		if err != nil {
			return err
		}
		key, err := prepare(dir, bin)
		if err != nil {
			return err
		}
		rows, err := measure(dir, bin, key)
		if err == nil {
			printRows(rows)
		}
		return err
	}
}

func printRows(rows []row) {
	fmt.Println("| what | measured | floor | ratio | aim |")
	fmt.Println("| --- | --- | --- | --- | --- |")
	for _, r := range rows {
		printRow(r)
	}
}

func printRow(r row) {
	floor, ratio, aim := "-", "-", fmt.Sprintf("at most %.4g %s", r.aim, r.unit)
	if r.ratio > 0 {
		floor = fmt.Sprintf("%.4g %s", r.floor, r.unit)
		ratio = fmt.Sprintf("%.2f", r.ratio)
		aim = fmt.Sprintf("at most %.4g x", r.aim)
	}
	fmt.Printf("| %s | %.4g %s | %s | %s | %s |\n", r.what, r.value, r.unit, floor, ratio, aim)
}

// pair is a benchmark and its floor.
type pair struct {
	pkg, bench, floor, what string
	aim                     float64
}

var pairs = []pair{
	{"./rpc", "BenchmarkCall100", "BenchmarkRawTLS", "RPC of 100 bytes, pooled TLS and yamux; floor: the bytes over one crypto/tls connection (CPU)", 2.5},
	{"./rpc", "BenchmarkHandshake", "BenchmarkRawHandshake", "new RPC connection with its first call; floor: a crypto/tls handshake (CPU)", 1.2},
	{"./agent/httpapi", "BenchmarkMembers", "BenchmarkMembersFloor", "GET /v1/agent/members; floor: a net/http handler that writes the same bytes (CPU)", 2},
	{"./agent/httpapi", "BenchmarkEncode", "BenchmarkEncodeFloor", "JSON of 50 instances; floor: encoding/json (CPU)", savingAim},
	{"./agent/httpapi", "BenchmarkCompress", "BenchmarkCompressFloor",
		"gzip of an answer that another caller has just got; floor: compressing it again (CPU)", savingAim},
}

// kvFastPaths are the hand-written codecs for KV data. The floor of each is the general codec that it bypasses.
var kvFastPaths = []pair{
	{"./agent/httpapi", "BenchmarkKVFastPathTxn", "BenchmarkKVFastPathTxnFloor",
		"decoding the JSON of a transaction with 64 keys; floor: the decoder for all other transactions (CPU)", savingAim},
	{"./agent/server/fsm", "BenchmarkKVFastPathLog", "BenchmarkKVFastPathLogFloor",
		"encoding and decoding the log entries of 1000 KV writes; floor: go-msgpack (CPU)", savingAim},
	{"./agent/server/fsm", "BenchmarkKVFastPathSnapshot", "BenchmarkKVFastPathSnapshotFloor",
		"encoding and decoding 1000 keys of a snapshot; floor: go-msgpack (CPU)", savingAim},
}

// loads are the pairs that take seconds for one operation.
var loads = []pair{
	{"./agent/server/fsm", "BenchmarkReplay", "BenchmarkInsert",
		"replay of a log with 1000000 new keys; floor: as many rows in a bare go-memdb table (CPU)", 10},
	{"./agent/server/fsm", "BenchmarkRestore", "BenchmarkInsert",
		"restore of a snapshot with 1000000 keys; floor: as many rows in a bare go-memdb table (CPU)", 3},
}

var benchLine = regexp.MustCompile(`^(Benchmark\w+?)(?:-\d+)?\s.*?([\d.e+]+) cpu-ns/op`)

// rounds is how often each benchmark runs.
const rounds = 5

// calls runs the benchmarks. In each round a benchmark and its floor run one
// after the other, and the median of the rounds' ratios counts: what else the
// machine does changes from minute to minute and disturbs single runs.
func calls() ([]row, error) { return compared(pairs, rounds, "µs", 1e3, "-bench=.", "-benchtime=1s") }

// fastPaths measures what the fast paths for KV data save.
func fastPaths() ([]row, error) {
	return compared(kvFastPaths, rounds, "µs", 1e3, "-bench=KVFastPath", "-benchtime=1s")
}

// loading measures how a server gets its state.
func loading() ([]row, error) {
	return compared(loads, 3, "ms", 1e6, "-bench=Replay|Restore|Insert", "-benchtime=1x", "-timeout=30m")
}

// compared runs the benchmarks of pairs with these flags. unit has so many nanoseconds.
func compared(pairs []pair, rounds int, name string, unit float64, flags ...string) ([]row, error) {
	var pkgs []string
	for _, p := range pairs {
		pkgs = append(pkgs, p.pkg)
	}
	pkgs = slices.Compact(pkgs)
	found := map[string][]float64{}
	for range rounds {
		for _, pkg := range pkgs {
			out, err := exec.Command("go", slices.Concat([]string{"test", "-run=^$"}, flags, []string{pkg})...).CombinedOutput()
			if err != nil {
				return nil, fmt.Errorf("%s: %w\n%s", pkg, err, out)
			}
			for line := range strings.Lines(string(out)) {
				if m := benchLine.FindStringSubmatch(line); m != nil {
					v, err := strconv.ParseFloat(m[2], 64)
					if err != nil {
						return nil, err
					}
					found[m[1]] = append(found[m[1]], v)
				}
			}
		}
	}
	var rows []row
	for _, p := range pairs {
		value, floor := found[p.bench], found[p.floor]
		if len(value) != rounds || len(floor) != rounds {
			return nil, fmt.Errorf("%s: no cpu-ns/op for %s and %s", p.pkg, p.bench, p.floor)
		}
		ratios := make([]float64, rounds)
		for i := range ratios {
			ratios[i] = value[i] / floor[i]
		}
		rows = append(rows, row{p.what, name, median(value) / unit, median(floor) / unit, median(ratios), p.aim})
	}
	return rows, nil
}

func median(v []float64) float64 {
	slices.Sort(v)
	return v[len(v)/2]
}

// Addresses of the two agents; the ports are the defaults.
const (
	serverIP = "127.91.7.1"
	clientIP = "127.91.7.2"
)

// agents measures whole agents, strict in everything.
func agents() (rows []row, err error) {
	dir, bin, err := build()
	if dir != "" {
		defer os.RemoveAll(dir)
	}
	if err != nil {
		return nil, err
	}
	key, err := prepare(dir, bin)
	if err != nil {
		return nil, err
	}
	if rows, err = requests(dir, bin); err != nil {
		return nil, err
	}
	more, err := starts(dir, bin, key)
	if err != nil {
		return nil, err
	}
	waits, err := waiting(dir, bin, key)
	if err != nil {
		return nil, err
	}
	paced, err := manyWatchers(dir, bin, key)
	if err != nil {
		return nil, err
	}
	looked, err := lookups(dir, bin, key)
	if err != nil {
		return nil, err
	}
	ways, err := reads(dir, bin, key)
	if err != nil {
		return nil, err
	}
	waits = slices.Concat(waits, paced, looked, ways)
	writes, err := writing(dir, bin, key)
	if err != nil {
		return nil, err
	}
	joins, err := joining(dir, bin, key)
	if err != nil {
		return nil, err
	}
	changes, err := changing(dir, bin, key)
	if err != nil {
		return nil, err
	}
	checks, err := accessing(dir, bin, key)
	if err != nil {
		return nil, err
	}
	audited, err := auditing(dir, bin, key)
	if err != nil {
		return nil, err
	}
	checks = append(checks, audited...)
	links, err := linked(dir, bin, key)
	if err != nil {
		return nil, err
	}
	services, err := serviceGrowth(dir, bin, key)
	if err != nil {
		return nil, err
	}
	data, err := dataRows(dir, bin, key)
	return slices.Concat(rows, more, waits, writes, joins, changes, checks, links, services, data), err
}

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

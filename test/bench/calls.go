package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The costs of calls, from the Go benchmarks beside the code.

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
	{"./agent/httpapi/handler", "BenchmarkCompress", "BenchmarkCompressFloor",
		"gzip of an answer that another caller has just got; floor: compressing it again (CPU)", savingAim},
}

// kvFastPaths are the hand-written codecs for KV data. The floor of each is the general codec that it bypasses.
var kvFastPaths = []pair{
	{"./agent/httpapi/data", "BenchmarkKVFastPathTxn", "BenchmarkKVFastPathTxnFloor",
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

package main

import (
	"compress/gzip"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"lictor/test/harness/launch"
)

// What much data costs a single server: services that are registered one after
// the other, and keys that are written, saved and loaded again.
const (
	manyKeys     = 300_000
	keysPerTxn   = 64 // as many as a transaction may have
	manyServices = 1_000
	writers      = 16
)

// dataRows starts a server and measures all of it.
func dataRows(dir, bin, key string) (rows []row, err error) {
	if err := os.RemoveAll(filepath.Join(dir, "server")); err != nil { // another measurement's
		return nil, err
	}
	server, _, err := start(dir, bin, "server", serverIP, key)
	if err != nil {
		return nil, err
	}
	defer func() { server.Kill() }() // the one of now: it is restarted

	registration, err := registrationRow(server)
	if err != nil {
		return nil, fmt.Errorf("register services: %w", err)
	}
	keys, err := keysRow(server)
	if err != nil {
		return nil, fmt.Errorf("write keys: %w", err)
	}
	snapshot, err := snapshotRow(server)
	if err != nil {
		return nil, fmt.Errorf("save a snapshot: %w", err)
	}

	var restarts []float64
	for range rounds {
		server.Kill()
		again, _, err := start(dir, bin, "server", serverIP, key)
		if err != nil {
			return nil, err
		}
		server = again
		used, err := cpu([]*launch.Process{server})
		if err != nil {
			return nil, err
		}
		restarts = append(restarts, float64(used.Milliseconds()))
	}
	return []row{registration, keys, snapshot, {
		fmt.Sprintf("restart of a single server with %d keys until it has taken a write (CPU, median of %d)", manyKeys, rounds),
		"ms", median(restarts), 0, 0, 1800,
	}}, nil
}

// registrationRow compares registrations with writes of one key: both are one
// entry of the log and its way to the disk.
func registrationRow(server *launch.Process) (row, error) {
	const n = manyServices / rounds
	put := func(int) work { return work{method: "PUT", path: "/v1/kv/one", body: "value"} }
	var values, floors, ratios []float64
	for round := range rounds {
		v, err := fixedCost(server, n, 1, func(i int) work { return serviceRequest(round*n + i) })
		if err != nil {
			return row{}, err
		}
		f, err := fixedCost(server, n, 1, put)
		if err != nil {
			return row{}, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return row{
		fmt.Sprintf("registration of a service with a check at a server, %d one after the other, until the catalog has them; "+
			"floor: KV puts in the same way (CPU of the server)", manyServices),
		"µs", median(values), median(floors), median(ratios), 8,
	}, nil
}

// keysRow writes the keys. Its floor is a server that takes the same requests and
// writes the same answers.
func keysRow(server *launch.Process) (row, error) {
	const n = manyKeys / keysPerTxn / rounds
	sample := keysRequest(0)
	answer, err := ask(sample.method, "http://"+serverIP+":8500"+sample.path, sample.body)
	if err != nil {
		return row{}, err
	}
	floor, err := startFloor(answer)
	if err != nil {
		return row{}, err
	}
	defer floor.Kill()
	var values, floors, ratios []float64
	for round := range rounds {
		v, err := fixedCost(server, n, writers, func(i int) work { return keysRequest(round*n + i) })
		if err != nil {
			return row{}, err
		}
		f, err := cost(sample, floorAddr, []*launch.Process{floor})
		if err != nil {
			return row{}, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return row{
		fmt.Sprintf("transaction that writes %d of %d keys; floor: a net/http handler that reads and writes the same bytes (CPU of the server)",
			keysPerTxn, manyKeys),
		"µs", median(values), median(floors), median(ratios), 60,
	}, nil
}

// fixedCost is the CPU time in µs that the server takes for one of n requests,
// until it has done all that follows from them.
func fixedCost(server *launch.Process, n, clients int, request func(i int) work) (float64, error) {
	before, err := cpu([]*launch.Process{server})
	if err != nil {
		return 0, err
	}
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}
	defer client.CloseIdleConnections()
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, clients)
	for c := range clients {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n && errs[c] == nil; i = int(next.Add(1)) - 1 {
				errs[c] = once(client, request(i), serverIP+":8500")
			}
		})
	}
	wg.Wait()
	if err := errors.Join(append(errs, settledCatalog())...); err != nil {
		return 0, err
	}
	after, err := cpu([]*launch.Process{server})
	return float64((after - before).Microseconds()) / float64(n), err
}

// settledCatalog waits until the catalog has every service of the agent.
func settledCatalog() error {
	var mine map[string]any
	b, err := ask("GET", "http://"+serverIP+":8500/v1/agent/services", "")
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, &mine); err != nil {
		return err
	}
	index := "0"
	for range manyServices {
		resp, err := http.Get("http://" + serverIP + ":8500/v1/catalog/service/many?wait=10s&index=" + index)
		if err != nil {
			return err
		}
		var there []any
		err = json.NewDecoder(resp.Body).Decode(&there)
		resp.Body.Close()
		if err != nil || len(there) >= len(mine) {
			return err
		}
		index = resp.Header.Get("X-Consul-Index")
	}
	return errors.New("the catalog did not get the services")
}

func serviceRequest(i int) work {
	return work{method: "PUT", path: "/v1/agent/service/register", body: fmt.Sprintf(
		`{"ID": "many-%d", "Name": "many", "Port": 80, "Tags": ["v1"], "Check": {"TTL": "24h", "Status": "passing"}}`, i)}
}

func keysRequest(i int) work {
	var b strings.Builder
	for k := range keysPerTxn {
		key := fmt.Sprintf("many/%05d/%02d", i, k)
		value := sha256.Sum256([]byte(key))
		fmt.Fprintf(&b, `,{"KV": {"Verb": "set", "Key": %q, "Value": %q}}`, key, base64.StdEncoding.EncodeToString(value[:]))
	}
	return work{method: "PUT", path: "/v1/txn", body: "[" + b.String()[1:] + "]"}
}

// snapshotRow measures how the server saves its state.
func snapshotRow(server *launch.Process) (row, error) {
	var values, floors, ratios []float64
	for range rounds {
		before, err := cpu([]*launch.Process{server})
		if err != nil {
			return row{}, err
		}
		resp, err := http.Get("http://" + serverIP + ":8500/v1/snapshot")
		if err != nil {
			return row{}, err
		}
		z, err := gzip.NewReader(resp.Body)
		if err != nil {
			return row{}, err
		}
		plain, err := io.ReadAll(z)
		resp.Body.Close()
		if err != nil {
			return row{}, err
		}
		after, err := cpu([]*launch.Process{server})
		if err != nil {
			return row{}, err
		}
		f, err := packCost(plain)
		if err != nil {
			return row{}, err
		}
		v := float64((after - before).Milliseconds())
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return row{
		fmt.Sprintf("snapshot of %d keys; floor: SHA-256 and gzip of the same bytes (CPU of the server)", manyKeys),
		"ms", median(values), median(floors), median(ratios), 3,
	}, nil
}

// packCost is the CPU time in ms that this process takes to hash and compress b.
func packCost(b []byte) (float64, error) {
	self := []*launch.Process{{Pid: os.Getpid()}}
	before, err := cpu(self)
	if err != nil {
		return 0, err
	}
	sha256.Sum256(b)
	z := gzip.NewWriter(io.Discard)
	if _, err := z.Write(b); err != nil {
		return 0, err
	}
	z.Close()
	after, err := cpu(self)
	return float64((after - before).Milliseconds()), err
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/launch"
	"lictor/tlsutil"
)

// How many callers wait while a write is measured.
const (
	waitingAgents = 200
	waitingFor    = 1000 // things that do not exist
)

// writing measures writes at a server while nobody waits, and while many do.
func writing(dir, bin, key string) ([]row, error) {
	if err := os.RemoveAll(filepath.Join(dir, "server")); err != nil { // another measurement's
		return nil, err
	}
	server, _, err := start(dir, bin, "server", serverIP, key)
	if err != nil {
		return nil, err
	}
	defer server.Kill()
	agents, err := planned(dir)
	if err != nil {
		return nil, err
	}
	written := 0
	put := func(int) work {
		written++
		return work{method: "PUT", path: "/v1/kv/written", body: fmt.Sprint(written)}
	}
	register := func(int) work {
		written++
		return work{method: "PUT", path: "/v1/catalog/register", body: fmt.Sprintf(
			`{"Node": "written", "Address": "10.0.0.1", "Service": {"Service": "written", "Port": 80, "Meta": {"n": "%d"}}}`, written)}
	}
	var rows []row
	for _, w := range []struct {
		what    string
		request func(int) work
		waiters int
		wait    func(ctx context.Context, i int) error
	}{
		{"KV put while 200 agents wait for the plan of the cluster's encryption, as all agents do (simulated by their RPC)", put, waitingAgents, agents},
		{"KV put while 1000 callers wait for keys and prefixes that do not exist", put, waitingFor, func(ctx context.Context, i int) error {
			return waitFor(ctx, fmt.Sprintf("/v1/kv/missing/%d?%s", i/2, []string{"", "recurse"}[i%2]))
		}},
		{"registration of a service while 1000 callers wait for services that do not exist", register, waitingFor, func(ctx context.Context, i int) error {
			return waitFor(ctx, fmt.Sprintf("/v1/health/service/missing-%d?", i))
		}},
	} {
		r, err := whileWaiting(server, w.request, w.waiters, w.wait)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", w.what, err)
		}
		r.what = w.what + "; floor: while nobody waits (CPU of the server)"
		rows = append(rows, r)
	}
	return rows, nil
}

// whileWaiting measures a request while n callers wait. Its floor is the same request while nobody does.
func whileWaiting(server *launch.Process, request func(int) work, n int, wait func(ctx context.Context, i int) error) (row, error) {
	measure := func() (float64, error) {
		const requests, clients = 2000, 1
		if _, err := quiet([]*launch.Process{server}); err != nil {
			return 0, err
		}
		if _, err := fixedCost(server, requests/4, clients, request); err != nil { // caches are warm
			return 0, err
		}
		return fixedCost(server, requests, clients, request)
	}
	var values, floors, ratios []float64
	for range rounds {
		f, err := measure()
		if err != nil {
			return row{}, err
		}
		ctx, cancel := context.WithCancel(context.Background())
		var waiting sync.WaitGroup
		failed := make(chan error, n)
		for i := range n {
			waiting.Go(func() {
				if err := wait(ctx, i); ctx.Err() == nil {
					failed <- err
				}
			})
		}
		v, err := measure()
		cancel()
		waiting.Wait()
		if len(failed) > 0 {
			err = <-failed
		}
		if err != nil {
			return row{}, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return row{"", "µs", median(values), median(floors), median(ratios), 1.05}, nil
}

// planned returns a function that waits for the plan of the cluster's encryption as an agent does.
func planned(dir string) (func(ctx context.Context, _ int) error, error) {
	file := func(name string) string { return filepath.Join(dir, "consul-"+name+".pem") }
	tls, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
		CAFile: file("agent-ca"), CertFile: file("client-dc1-0"), KeyFile: file("client-dc1-0-key"),
		VerifyOutgoing: true, VerifyServerHostname: true,
	}}, nil)
	if err != nil {
		return nil, err
	}
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: tls}) // until this program ends
	target := rpcclient.Target{Addr: serverIP + ":8300", Datacenter: "dc1", Name: "server"}
	return func(ctx context.Context, _ int) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
		defer cancel()
		req := &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{AllowStale: true, MaxQueryTime: 10 * time.Minute}}
		for {
			var reply wire.SecurePlanReply
			if err := pool.Call(ctx, target, "Secure.Plan", req, &reply); err != nil {
				return err
			}
			req.MinQueryIndex = reply.Index
		}
	}, nil
}

// waitFor waits for changes of what the server has at a path, which ends with the query.
func waitFor(ctx context.Context, path string) error {
	for index := ""; ; {
		req, err := http.NewRequestWithContext(ctx, "GET", "http://"+serverIP+":8500"+path+"&wait=10m&index="+index, nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusNotFound {
			return errors.New(resp.Status)
		}
		index = resp.Header.Get("X-Consul-Index")
	}
}

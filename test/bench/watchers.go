package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"lictor/test/harness/launch"
)

// The service that the callers wait for has watchedInstances instances. It changes watchedChanges times, once in changeInterval
// if the writes are fast enough.
const (
	watchedInstances = 100
	watchedChanges   = 100
	changeInterval   = 20 * time.Millisecond
)

// manyWatchers measures what 50 and 500 callers cost that wait for one service which changes all the time.
func manyWatchers(dir, bin, key string) (rows []row, err error) {
	both, err := startPair(dir, bin, key)
	if err != nil {
		return nil, err
	}
	defer both[0].Kill()
	defer both[1].Kill()
	if err := registerAll("waited", watchedInstances); err != nil {
		return nil, err
	}
	for _, at := range []struct{ what, ip string }{{"a server", serverIP}, {"a client agent", clientIP}} {
		few, _, err := watchersCost(both, at.ip, 50)
		if err != nil {
			return nil, err
		}
		many, write, err := watchersCost(both, at.ip, 500)
		if err != nil {
			return nil, err
		}
		rows = append(rows,
			row{"one of 50 changes a second that 500 callers wait for at " + at.what + "; floor: 50 callers (CPU of both agents)",
				"ms", many, few, many / few, growthAim},
			row{"time that the write of such a change takes (median)", "ms", write, 0, 0, 20})
	}
	return rows, nil
}

// startPair starts a server without data and a client agent. The caller stops both.
func startPair(dir, bin, key string) ([]*launch.Process, error) {
	for _, kind := range []string{"server", "client"} { // what other rows have left
		if err := os.RemoveAll(filepath.Join(dir, kind)); err != nil {
			return nil, err
		}
	}
	server, _, err := start(dir, bin, "server", serverIP, key)
	if err != nil {
		return nil, err
	}
	client, _, err := start(dir, bin, "client", clientIP, key)
	if err != nil {
		server.Kill()
		return nil, err
	}
	return []*launch.Process{server, client}, nil
}

// registerInstance registers an instance of a service on node i. Each version is a change.
func registerInstance(service string, i int, version int64) error {
	_, err := ask("PUT", "http://"+serverIP+":8500/v1/catalog/register", fmt.Sprintf(`{"Node": "%[1]s-%[2]d", "Address": "10.0.%[3]d.%[4]d",
		"Service": {"Service": %[1]q, "Port": 80, "Tags": ["v%[5]d"], "Meta": {"version": "%[6]d"}},
		"Check": {"Name": "alive", "Status": "passing", "ServiceID": %[1]q}}`, service, i, i/250, i%250+1, i%2, version))
	return err
}

// registerAll registers n instances of a service.
func registerAll(service string, n int) error {
	errs := make([]error, concurrent)
	var writers sync.WaitGroup
	for w := range concurrent {
		writers.Go(func() {
			for i := w; i < n && errs[w] == nil; i += concurrent {
				errs[w] = registerInstance(service, i, 0)
			}
		})
	}
	writers.Wait()
	return cmp.Or(errs...)
}

// watchersCost returns the CPU time for one change that n callers wait for at ip, and the time that its write takes, in ms.
func watchersCost(agents []*launch.Process, ip string, n int) (cost, write float64, err error) {
	index, err := waitedIndex()
	if err != nil {
		return 0, 0, err
	}
	var open sync.WaitGroup
	defer open.Wait()
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	answered := make(chan error, n)
	for range n {
		conn, err := net.Dial("tcp", ip+":8500")
		if err != nil {
			return 0, 0, err
		}
		open.Go(func() { waitAgain(conn, waitedPath+"?", index, answered, ctx.Done()) })
	}
	var answers atomic.Int64
	open.Go(func() {
		for {
			select {
			case err := <-answered:
				if answers.Add(1); err != nil {
					cancel(err)
				}
			case <-ctx.Done():
				return
			}
		}
	})
	before, err := quiet(agents)
	if err != nil {
		return 0, 0, err
	}
	var writes []float64
	for range watchedChanges {
		begin := time.Now()
		if err := registerInstance("waited", 0, begin.UnixNano()); err != nil {
			return 0, 0, err
		}
		writes = append(writes, time.Since(begin).Seconds()*1e3)
		time.Sleep(changeInterval - time.Since(begin)) // real time: the pace of the load
	}
	after, err := quiet(agents)
	fmt.Fprintf(os.Stderr, "%d callers at %s: %d answers about %d changes\n", n, ip, answers.Load(), watchedChanges)
	return (after - before).Seconds() * 1e3 / watchedChanges, median(writes), cmp.Or(err, context.Cause(ctx))
}

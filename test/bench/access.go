package main

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"lictor/test/harness/launch"
)

// What access control and the audit log cost: the same read at a server with the feature, and at one
// without it.

// Addresses of the two servers; the ports are the defaults.
const (
	openIP    = "127.91.6.1"
	guardedIP = "127.91.6.2"
)

// rootToken is the token with which the server with access control is asked.
const rootToken = "5c1f0a52-93f7-4d62-8a3f-0c2f4f3c9a11"

var guard = fmt.Sprintf(`acl { enabled = true default_policy = "deny" tokens { initial_management = %q default = %q } }`, rootToken, rootToken)

func accessing(dir, bin, _ string) ([]row, error) {
	return featureCost(dir, bin, guard, "", "KV get with a token at a server with access control; floor: the same without access control (CPU)", 1.02)
}

func auditing(dir, bin, _ string) ([]row, error) {
	dir, err := os.MkdirTemp(dir, "audit")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	log := fmt.Sprintf(`audit { enabled = true sink "file" { path = %q rotate_bytes = 25165824 rotate_max_files = 3 } }`, dir+"/audit.json")
	return featureCost(dir, bin, guard+"\n"+log, guard, "KV get with a token at a server with an audit log; floor: the same without the log (CPU)", 1.05)
}

// featureCost compares a read at two servers with these configurations. It asks both at the same time, so that
// whatever else the machine does disturbs both alike.
func featureCost(dir, bin, with, without, what string, aim float64) ([]row, error) {
	servers := map[string]*launch.Process{}
	defer func() {
		for _, s := range servers {
			s.Kill()
		}
	}()
	for ip, hcl := range map[string]string{openIP: without, guardedIP: with} {
		s, err := single(dir, bin, ip, "-hcl", hcl)
		if s != nil {
			servers[ip] = s
		}
		if err != nil {
			return nil, err
		}
	}
	get := work{method: "GET", path: "/v1/kv/bench"}
	var values, floors, ratios []float64
	for range 2*rounds + 1 {
		var floor sync.WaitGroup
		var f float64
		var floorErr error
		floor.Go(func() { f, floorErr = cost(get, openIP+":8500", []*launch.Process{servers[openIP]}) })
		v, err := cost(get, guardedIP+":8500", []*launch.Process{servers[guardedIP]})
		floor.Wait()
		if err := errors.Join(err, floorErr); err != nil {
			return nil, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return []row{{what, "µs", median(values), median(floors), median(ratios), aim}}, nil
}

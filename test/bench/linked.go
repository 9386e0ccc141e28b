package main

import (
	"fmt"
	"os/exec"
	"time"

	"lictor/test/harness/launch"
)

// What a request to another datacenter costs through a network area, against one through the WAN pool.

// Addresses of the servers: those of dc1 and dc2 in the WAN pool, and those in an area. The ports are the defaults.
const (
	wanIP, wanFarIP   = "127.91.5.1", "127.91.5.2"
	areaIP, areaFarIP = "127.91.5.3", "127.91.5.4"
)

func linked(dir, bin, _ string) ([]row, error) {
	var servers []*launch.Process
	defer func() {
		for _, s := range servers {
			s.Kill()
		}
	}()
	const noWAN = `ports { serf_wan = -1 }`
	for _, s := range []struct{ ip, dc, hcl string }{
		{wanIP, "dc1", ""}, {wanFarIP, "dc2", fmt.Sprintf(`retry_join_wan = [%q]`, wanIP)}, {areaIP, "dc1", noWAN}, {areaFarIP, "dc2", noWAN},
	} {
		cmd, err := single(dir, bin, s.ip, "-datacenter="+s.dc, "-hcl", s.hcl)
		if cmd != nil {
			servers = append(servers, cmd)
		}
		if err != nil {
			return nil, err
		}
	}
	for _, args := range [][]string{{areaIP, "-peer-datacenter=dc2", "-retry-join=" + areaFarIP}, {areaFarIP, "-peer-datacenter=dc1"}} {
		create := append([]string{"operator", "area", "create", "-http-addr=" + args[0] + ":8500"}, args[1:]...)
		if out, err := exec.Command(bin, create...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("create an area: %w\n%s", err, out)
		}
	}
	get := work{method: "GET", path: "/v1/kv/bench?dc=dc2"}
	for _, ip := range []string{wanIP, areaIP} {
		if err := within(20*time.Second, func() error { _, err := ask("GET", "http://"+ip+":8500"+get.path, ""); return err }); err != nil {
			return nil, fmt.Errorf("%s does not reach the other datacenter: %w", ip, err)
		}
	}
	var values, floors, ratios []float64
	for range 2*rounds + 1 {
		v, err := cost(get, areaIP+":8500", servers)
		if err != nil {
			return nil, err
		}
		f, err := cost(get, wanIP+":8500", servers)
		if err != nil {
			return nil, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	return []row{{
		"KV get in another datacenter through a network area; floor: through the WAN pool (CPU of all servers)",
		"µs", median(values), median(floors), median(ratios), 1.02,
	}}, nil
}

// single starts a server that encrypts nothing, and waits until it has taken a write. If that fails, the caller
// still has to stop it, unless it is nil.
func single(dir, bin, ip string, flags ...string) (*launch.Process, error) {
	flags = append([]string{"-server", "-bootstrap", "-node=single-" + ip, "-data-dir=" + dir + "/single-" + ip,
		"-bind=" + ip, "-client=" + ip}, flags...)
	s, err := launch.Agent{Program: bin, Flags: flags}.Start()
	if err != nil {
		return nil, err
	}
	if err := within(10*time.Second, func() error { _, err := ask("PUT", "http://"+ip+":8500/v1/kv/bench", "value"); return err }); err != nil {
		return s, fmt.Errorf("the server at %s takes no write: %w", ip, err)
	}
	return s, nil
}

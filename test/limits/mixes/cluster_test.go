//go:build linux && mixes

package mixes

import (
	"fmt"
	"os/exec"

	"lictor/test/harness"
	"lictor/test/harness/launch"
)

// The callers have these hosts of the cluster's /24. There are many, because an agent accepts 200 connections from one address.
const firstHost, hosts = 128, 120

const clientName = "client.dc1.consul"

// startCluster starts the recursor, the server and the client, and waits until the client reaches the leader.
func (r *run) startCluster(machines pair) {
	t := r.t
	r.cluster = harness.NewNetwork(t, t.TempDir())
	if !r.program.isConsul {
		r.cluster.CheckAtEnd()
	}
	// The agents have namespaces of their own, so they see the addresses of the test's namespace as other hosts.
	harness.Must(t, exec.Command("ip", "route", "add", "local", r.cluster.IP(firstHost)+"/25", "dev", "lo").Run())

	r.server, r.client = r.cluster.AddServer("server"), r.cluster.AddClient("client")
	r.install(r.server, machines.server)
	r.install(r.client, machines.client)
	r.server.Set(harness.Keys{"bootstrap_expect": 1})
	r.ca = harness.MustCA(t, "mixes")
	harness.PutTLSFiles(t, r.client, harness.Issue(t, r.ca, clientName), r.ca)
	r.client.Set(harness.TLSFiles)
	r.client.Set(harness.Keys{
		"ports":      harness.Keys{"https": 8501},
		"dns_config": harness.Keys{"use_cache": true},
		"recursors":  []string{r.startRecursor()},
	})
	harness.Must(t, r.cluster.StartAll())
	harness.AwaitLeader(t, r.client)
	r.operator = r.connect(r.server)
}

// containerScript runs a command with a limit on open files, and shows it a memory limit in both versions of cgroups.
const containerScript = `mount -t tmpfs none /sys/fs/cgroup
mkdir /sys/fs/cgroup/memory
echo %d | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes
ulimit -n %d
unset GOMEMLIMIT GOGC
exec "$@"`

func (r *run) install(a *harness.Agent, machine resources) {
	harness.UseDefaultTimers(a)
	a.Run(r.program.path)
	a.Wrap("unshare", "--mount", "sh", "-ec", fmt.Sprintf(containerScript, int64(machine.mib)<<20, machine.files), "sh")
}

// raisePeak returns the larger of peak and what the agent uses now. An agent that is restarting uses nothing.
func raisePeak(peak resources, a *harness.Agent) resources {
	bytes, _ := launch.Memory(a.Pid(), "RssAnon")
	files, _ := a.Files()
	return resources{mib: max(peak.mib, int(bytes>>20)), files: max(peak.files, files)}
}

//go:build image && linux

package image

import (
	"fmt"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// runsAs checks that a server works as this user, without capabilities.
func runsAs(uid, gid int) func(*container) {
	return func(c *container) {
		writes(c)
		c.wantRights(uid, gid, 0)
		c.wantOwner(fmt.Sprint(uid, ":", gid), "/consul/data/node-id")
	}
}

func TestUsers(t *testing.T) {
	const hostFolders = server + `, volumes: ["./data:/consul/data", "./config:/consul/config"]`
	const hardened = server + `, read_only: true, cap_drop: [ALL], security_opt: ["no-new-privileges:true"]`
	staysRoot := func(c *container) {
		writes(c)
		c.wantOwner("0:0", "/consul/data", "/consul/config", "/consul/data/node-id")
	}
	runRows(t, dropInImage, []row{
		{"root", hostFolders, "mkdir -m700 data config", func(c *container) {
			runsAs(100, 1000)(c)
			c.wantOwner("100:1000", "/consul/data", "/consul/config")
		}},
		{"exec is root", server, "", func(c *container) {
			c.awaitExec("consul snapshot save /backup")
			c.wantOwner("0:0", "/backup")
			c.wantExec("consul snapshot restore /backup", "")
		}},
		{"other IDs", server + `, environment: [CONSUL_UID=1234, CONSUL_GID=5678]`, "", runsAs(1234, 5678)},
		{"bad ID", `environment: [CONSUL_UID=me]`, "", exits(1, "CONSUL_UID")},
		{"consul", server + `, user: consul`, "", runsAs(100, 1000)},
		{"any user", server + `, user: "1234"`, "", runsAs(1234, 0)},
		{"any user and group", server + `, user: "1234:5678", volumes: ["data:/consul/data"]`, "", runsAs(1234, 5678)},
		{"any user with own folder", hostFolders + `, user: "1234:5678"`, "install -d -o1234 data", runsAs(1234, 5678)},
		{"any user with folder of root", hostFolders + `, user: "1234:5678"`, "", exits(1, "/consul/data")},
		{"read-only root", server + `, read_only: true`, "", func(c *container) {
			runsAs(100, 1000)(c)
			c.wantExec("consul snapshot save /dev/shm/backup", "")
			c.wantExec("consul snapshot restore /dev/shm/backup", "")
			c.wantExec("consul secure -yes", "strict")
		}},
		{"read-only root and -dev", `read_only: true`, "", func(c *container) {
			writes(c)
			c.wantExec("consul snapshot save /dev/shm/backup", "")
		}},
		{"read-only configuration", server + `, volumes: ["./config:/consul/config:ro"]`, configFolder, prints("consul members", "from-file")},
		{"read-only data", server + `, volumes: ["data:/consul/data:ro"]`, "", exits(1, "/consul/data.*read-only")},
		{"no capabilities as any user", hardened + `, user: "1234:5678"`, "", runsAs(1234, 5678)},
		{"no capabilities as root", hardened, "", exits(1, "--user 100:1000")},
		{"no capabilities and no management", hardened + `, environment: [CONSUL_DISABLE_PERM_MGMT=]`, "", runsAs(0, 0)},
		{"no management", hostFolders + `, environment: [CONSUL_DISABLE_PERM_MGMT=true]`, "", staysRoot},
		{"data that root wrote", hostFolders + `, hostname: a, environment: [CONSUL_DISABLE_PERM_MGMT=]`, "", func(c *container) {
			staysRoot(c)
			c.project.down()
			c.service.Environment = nil
			c = c.project.container(c.name)
			c.awaitExec("consul kv get key", "value")
			runsAs(100, 1000)(c)
		}},
	})
}

func TestPrivilegedPorts(t *testing.T) {
	// Docker lets all users have all ports, except in the host's network.
	const port53 = `command: agent -dev -client=0.0.0.0 -dns-port=53, sysctls: [net.ipv4.ip_unprivileged_port_start=1024]`
	const allowed = port53 + `, environment: [CONSUL_ALLOW_PRIVILEGED_PORTS=]`
	answers := func(c *container) {
		c.awaitText("DNS", func() (string, error) {
			reply, err := dns.Exchange(new(dns.Msg).SetQuestion("consul.service.consul.", dns.TypeA), c.address()+":53")
			return reply.String(), err
		}, "ANSWER: 1")
		c.wantRights(100, 1000, 1<<unix.CAP_NET_BIND_SERVICE)
	}
	runRows(t, dropInImage, []row{
		{"not allowed", port53, "", exits(1, ":53")},
		{"empty value", allowed, "", answers},
		{"read-only root", port53 + `, environment: [CONSUL_ALLOW_PRIVILEGED_PORTS=yes], read_only: true, security_opt: ["no-new-privileges:true"]`, "", answers},
		{"capability is dropped", allowed + `, cap_drop: [NET_BIND_SERVICE]`, "", exits(1, "NET_BIND_SERVICE")},
	})
}

//go:build linux && network

package network

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"lictor/internal/sleep"
	"lictor/test/harness"
)

// This file has what the rows of TestHealth do to an agent.

// role chooses an agent. No role chooses followers[0], which is the healthy server that the test asks.
type role func(*cluster) *harness.Agent

func theLeader(c *cluster) *harness.Agent { return c.leader }
func aFollower(c *cluster) *harness.Agent { return c.followers[1] }
func aClient(c *cluster) *harness.Agent   { return c.clients[1] }
func theRemote(c *cluster) *harness.Agent { return c.remote }

type action func(*cluster, *harness.Agent)

func nothing(*cluster, *harness.Agent)         {}
func kill(_ *cluster, a *harness.Agent)        { a.Kill() }
func launch(c *cluster, a *harness.Agent)      { c.launch(a) }
func pause(c *cluster, a *harness.Agent)       { harness.Must(c.t, a.Signal(syscall.SIGSTOP)) }
func resume(c *cluster, a *harness.Agent)      { harness.Must(c.t, a.Signal(syscall.SIGCONT)) }
func isolate(c *cluster, a *harness.Agent)     { c.isolate(a) }
func blockRPC(c *cluster, a *harness.Agent)    { c.blockPort(a, harness.RPCPort) }
func blockGossip(c *cluster, a *harness.Agent) { c.blockPort(a, harness.LANPort) }
func reconnect(c *cluster, _ *harness.Agent)   { c.reconnect() }

// undo runs the repairs that earlier actions have left.
func undo(c *cluster, _ *harness.Agent) {
	for _, repair := range c.repairs {
		repair()
	}
	c.repairs = nil
}

func onServers(do action) action {
	return func(c *cluster, _ *harness.Agent) {
		for _, s := range c.servers {
			do(c, s)
		}
	}
}

func onMajority(do action) action {
	return func(c *cluster, _ *harness.Agent) {
		do(c, aFollower(c))
		do(c, theLeader(c))
	}
}

// deposeLeaders causes five elections.
func deposeLeaders(stop, bringBack action) action {
	const reign = 8 * time.Second // servers count elections in memory, and a restarted one has to hear of them before the others die
	return func(c *cluster, _ *harness.Agent) {
		for range 5 {
			time.Sleep(reign) // real time: the pace of the faults
			leader := c.awaitLeader(c.servers...)
			stop(c, leader)
			c.awaitLeader(without(c.servers, leader)...)
			bringBack(c, leader)
			c.await(leader.Name+" to follow", func() error { return harness.ReachesLeader(leader) })
			c.await("the cluster to be assembled", c.assembled)
		}
	}
}

func restart(c *cluster, a *harness.Agent) {
	a.Kill()
	c.launch(a)
}

func reload(hcl string) action {
	return func(c *cluster, a *harness.Agent) {
		c.set(hcl, a)
		c.repeatUntilOK(a, "reload", "-allow-lower-security")
	}
}

func leave(c *cluster, a *harness.Agent) {
	c.repeatUntilOK(a, "leave")
	_, err := a.Wait()
	harness.Must(c.t, err)
}

// evict lets the agent run on, as a thief would.
func evict(c *cluster, a *harness.Agent) {
	c.repeatUntilOK(c.leader, "evict", "-yes", a.Name)
	c.evicted = a
}

// syncs delays or fails each sync of a file, until undo. The effect is in the language of strace's option --inject.
func syncs(effect string) action {
	return func(c *cluster, a *harness.Agent) {
		const calls = "fsync,fdatasync"
		strace := exec.CommandContext(c.t.Context(),
			"strace", "-f", "-qq", "-o", os.DevNull, "--trace="+calls, "--inject="+calls+":"+effect, "-p", strconv.Itoa(a.Pid()))
		strace.Stderr = a.Log()
		harness.Must(c.t, strace.Start())
		c.repairs = append(c.repairs, func() {
			harness.Must(c.t, strace.Process.Signal(syscall.SIGTERM))
			strace.Wait() // it reports the signal
		})
	}
}

// fill fills a disk from mountDisk, until undo.
func fill(folder string) action {
	return func(c *cluster, a *harness.Agent) {
		file := harness.FillDisk(c.t, filepath.Join(a.Dir, folder))
		c.repairs = append(c.repairs, func() { harness.Must(c.t, os.Remove(file)) })
	}
}

// registerOnFullDisk fills the disk of an agent, until undo. A further program keeps changing a service, which the agent has to save.
func registerOnFullDisk(c *cluster, a *harness.Agent) {
	fill("data")(c, a)
	var program sync.WaitGroup
	c.t.Cleanup(program.Wait)
	program.Go(func() {
		for port := 1; sleep.For(c.t.Context(), roundPause); port++ { // real time: the pace of the load
			a.Do(http.MethodPut, registerPath, fmt.Appendf(nil, `{"Name": "moving", "Port": %d}`, port)) // it fails while the disk is full
		}
	})
}

func useWrongCA(c *cluster, a *harness.Agent) {
	c.certify(a, harness.MustCA(c.t, "another CA"), certificateLifetime)
	restart(c, a)
}

func useRightCA(c *cluster, a *harness.Agent) {
	c.certify(a, c.ca, certificateLifetime)
	restart(c, a)
}

// letCertificateExpire also ends the agent's connections, because only a handshake looks at the date.
func letCertificateExpire(c *cluster, a *harness.Agent) {
	const lifetime = 5 * time.Second
	c.await("a certificate that is loaded before it expires", func() error {
		c.certify(a, c.ca, lifetime)
		_, err := c.lictor(a, "reload")
		return err
	})
	time.Sleep(lifetime) // real time: the lifetime of the certificate
	c.forgetConnections(a)
}

func renewCertificate(c *cluster, a *harness.Agent) {
	c.certify(a, c.ca, certificateLifetime)
	c.repeatUntilOK(a, "reload")
}

func revoke(c *cluster, a *harness.Agent) { c.repeatUntilOK(c.leader, "authority", "revoke", a.Name) }

func joinAgain(c *cluster, a *harness.Agent) {
	c.giveJoinToken(a, c.leader)
	c.set(`join_token_file = "token"`, a)
	restart(c, a)
}

var useWrongKey, useRightKey = useKey(harness.OtherGossipKey), useKey(harness.GossipKey)

func useKey(key string) action {
	return func(c *cluster, a *harness.Agent) {
		a.Kill()
		harness.Must(c.t, a.RemoveKeyrings())
		c.set(fmt.Sprintf("encrypt = %q", key), a)
		c.launch(a)
	}
}

type token struct{ AccessorID, SecretID string }

// newToken makes a token with the rights that a flag of lictor acl token create gives.
func (c *cluster) newToken(rights string) (made token) {
	c.await("a token", func() error {
		r, err := c.servers[0].CLIOnMachineWith(c.env, "acl", "token", "create", "-format=json", rights)
		if err != nil || r.Code != 0 {
			return fmt.Errorf("%v: %s", err, r.Stderr)
		}
		return json.Unmarshal([]byte(r.Stdout), &made)
	})
	return made
}

func (c *cluster) removeToken(t token) {
	c.repeatUntilOK(c.servers[0], "acl", "token", "delete", "-accessor-id="+t.AccessorID)
}

func nodeIdentity(a *harness.Agent) string { return "-node-identity=" + a.Name + ":" + a.Datacenter }

// giveToken gives an agent a new token for a key of acl.tokens.
func (c *cluster) giveToken(a *harness.Agent, key string) token {
	rights := map[string]string{"agent": nodeIdentity(a), "replication": "-policy-name=global-management"}
	t := c.newToken(rights[key])
	reload(fmt.Sprintf("acl { tokens { %s = %q } }", key, t.SecretID))(c, a)
	return t
}

func replaceToken(key string) action {
	return func(c *cluster, a *harness.Agent) { c.giveToken(a, key) }
}

func deleteToken(key string) action {
	return func(c *cluster, a *harness.Agent) { c.removeToken(c.giveToken(a, key)) }
}

// addCheckWithoutRights gives an agent a check, and the token of another node. undo adds the missing rights to that token.
func addCheckWithoutRights(c *cluster, a *harness.Agent) {
	t := c.newToken(nodeIdentity(c.leader))
	reload(fmt.Sprintf(`acl { tokens { agent = %[1]q, config_file_service_registration = %[1]q } }
		check { name = "memory", ttl = "1h", status = "passing" }`, t.SecretID))(c, a)
	c.repairs = append(c.repairs, func() {
		c.repeatUntilOK(c.leader, "acl", "token", "update", "-accessor-id="+t.AccessorID, nodeIdentity(a))
	})
}

// deleteServiceAndToken removes a service from the catalog that its agent cannot register again. The loss of the token alone is no fault,
// because the permission for the node is enough to update the check.
func deleteServiceAndToken(c *cluster, a *harness.Agent) {
	t := c.newToken("-service-identity=" + serviceOf(a))
	c.put(a, registerPath+"?token="+t.SecretID, definitionOf(a))
	c.removeToken(t)
	c.put(c.leader, "/v1/catalog/deregister", harness.Keys{"Node": a.Name, "ServiceID": serviceOf(a)})
}

func limit(hcl string) action { return reload("limits { " + hcl + " }") }

func limitRequests(hcl string) action {
	return onServers(limit(`request_limits { mode = "enforcing", ` + hcl + " }"))
}

// useUpConnections holds all connections that an agent takes from the address of the programs, until undo.
func useUpConnections(c *cluster, a *harness.Agent) {
	const allowed = 10
	limit(fmt.Sprint("http_max_conns_per_client = ", allowed))(c, a)
	for range 2 * allowed { // a program may have one of them at this moment
		conn, err := net.Dial("tcp", a.Addr(harness.HTTPPort))
		harness.Must(c.t, err)
		fmt.Fprintf(conn, "GET /v1/kv/never?index=1000000000&wait=10m HTTP/1.1\r\nHost: %s\r\n\r\n", a.IP)
		c.repairs = append(c.repairs, func() { conn.Close() })
		time.Sleep(harness.Pace) // real time: the pace of the connections
	}
}

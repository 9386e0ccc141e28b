//go:build linux && site

package site

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"lictor/test/harness"
)

var opening = step{name: "open", do: (*site).open}

// steps run in this order. Each leaves the site with all its agents, and can also run alone.
var steps = []step{
	{name: "checklist", do: checkNewCluster, needsLictor: true},
	{
		name: "deploy", do: deploy,
		// On an overloaded machine, the agent answers later than unbound waits.
		consulFails: []subject{lookups},
	},
	{
		name: "crash-instances", do: crashInstances,
		consulFails: []subject{lookups}, // as in deploy
	},
	{name: "drain", do: drain},
	// These come before the restarts, after which nginx and Prometheus must connect again with their old copy of the CA.
	{name: "rotate-ca", do: rotateCA, needsLictor: true},
	{name: "evict", do: evict, needsLictor: true},
	{
		name: "kill-leader", do: killLeader,
		needsItsAgent: []subject{scrapes},
		// Calls fail with "connection refused" until the election is over. The returning server can answer "ACL not found".
		consulFails: []subject{writes, reads, staleReads, discovery, commandLock, commandWaiter, libraryWaiter},
	},
	{
		name: "restart-servers", do: restartServers,
		needsItsAgent: []subject{scrapes},
		// Calls that a stopping server has accepted fail with "EOF". A starting server can answer with old values, NXDOMAIN or
		// "ACL not found", at which the holders give up their locks.
		consulFails: []subject{
			writes, reads, staleReads, watches, lookups, discovery, commandLock, commandWaiter, libraryLock, libraryWaiter,
		},
	},
	{
		name: "restart-clients", do: restartClients,
		// The library does not retry while it waits for a lock.
		needsItsAgent: []subject{scrapes, discovery, lookups, frontPage, servicePage, libraryWaiter},
		// A restarted agent reports its checks as critical until they have run again.
		consulFails: []subject{haproxyInstances, resolverInstances, prometheusInstances, apiInstances, commandWaiter},
	},
	{name: "reload", do: reload},
	{
		name: "lose-quorum", do: loseQuorum,
		needsItsAgent: []subject{scrapes},
		// The lock command must stop its child when it cannot renew its session for 15 seconds. The session of the library's lock has no
		// TTL, so that lock must stay.
		needsQuorum: []subject{writes, reads, commandLock, commandWaiter, libraryWaiter},
		// Blocking queries end with their server.
		// When the servers come back, DNS fails or is out of date, and HAProxy can lose all instances.
		consulFails: []subject{lookups, resolverInstances, discovery, haproxyInstances, webRequests},
	},
	{
		name: "lose-servers", do: loseServers, needsLictor: true,
		needsItsAgent: []subject{scrapes},
		// With no server at all, stale reads fail too. HAProxy and Prometheus must keep their instances, and unbound has use_cache.
		needsQuorum: []subject{writes, reads, staleReads, watches, discovery, servicePage, commandLock, commandWaiter, libraryWaiter},
	},
	{name: "checklist-again", do: (*site).followChecklist, needsLictor: true},
}

// deploy replaces all instances, a third at a time.
func deploy(s *site) {
	for range 3 {
		s.replaceInstances(instancesPerClient / 3)
	}
}

// crashInstances stops instances without telling their agents. Only the health checks can notice.
func crashInstances(s *site) {
	const perClient = 2
	for _, h := range s.clients() {
		victims := s.fleet.liveOn(h)[:perClient]
		s.fleet.setLive(false, victims)
		s.fleet.crashed = append(s.fleet.crashed, victims...)
		s.stopInstances(victims)
	}
	s.settle()
	for _, i := range s.fleet.crashed {
		s.deregister(i.client, []*instance{i})
		s.register(i.client, s.startInstances(i.client, 1))
	}
	s.fleet.crashed = nil
}

// drain puts the machine with the lock holders into maintenance, and takes it out again. Its instances keep running.
func drain(s *site) {
	instances := s.fleet.liveOn(s.app)
	s.fleet.setLive(false, instances)
	s.operate(s.app, "maint", "-enable", "-reason=new disk")
	s.settle()
	s.fleet.setLive(true, instances)
	s.operate(s.app, "maint", "-disable")
}

// rotateCA follows "Rotate the CA" in certificates.md. No program gets the new CA.
func rotateCA(s *site) {
	s.operate(s.servers[0], "authority", "rotate")
	s.replaceInstances(1)
	harness.Await(s.t, "the agents to need the old CA no longer", func() error {
		return s.tryToOperate(s.servers[0], "authority", "rotate", "-finish")
	})
	s.replaceInstances(1)
}

// evict adds a client, and evicts it while it runs. All other agents get a new gossip key.
func evict(s *site) {
	stolen := s.hostOf(s.cluster.AddClient("stolen"))
	s.configureFromExample(stolen)
	s.join(stolen)
	s.operateUntilOK(stolen, "catalog", "nodes")
	s.settle()

	s.operate(s.servers[0], "evict", "-yes", stolen.name)
	s.replaceInstances(1)
	stolen.agent.Kill()
}

// killLeader deploys while the old leader is down.
func killLeader(s *site) {
	leader := s.leader()
	s.stopAgent(leader, syscall.SIGKILL)
	s.replaceInstances(1)
	s.startAgents(leader)
	s.awaitSpareServer()
}

func restartServers(s *site) {
	for _, h := range s.servers {
		s.stopAgent(h, s.restartSignal)
		s.startAgents(h)
		s.awaitSpareServer()
	}
	s.replaceInstances(1)
}

func restartClients(s *site) {
	for _, h := range s.clients() {
		s.stopAgent(h, s.restartSignal)
		s.startAgents(h)
		s.settle()
	}
	s.replaceInstances(1)
}

// reload reloads each agent. The clients find one more instance in their files, and lose it with a second reload.
func reload(s *site) {
	var added []*instance
	for _, h := range s.clients() {
		i := s.startInstances(h, 1)[0]
		service := i.definition()
		service["token"] = s.fleet.token
		s.configure(h, "web.json", string(s.encode(harness.Keys{"service": service})))
		added = append(added, i)
	}
	s.fleet.setLive(true, added)
	for _, h := range s.agentHosts() {
		s.operate(h, "reload")
	}
	s.settle()

	s.fleet.setLive(false, added)
	for _, h := range s.clients() {
		s.configure(h, "web.json", "{}")
		s.operate(h, "reload")
	}
	s.settle()
	s.stopInstances(added)
}

// loseQuorum kills the leader and a follower, and starts them a minute later.
func loseQuorum(s *site) {
	leader := s.leader()
	follower := s.servers[(slices.Index(s.servers, leader)+1)%len(s.servers)]
	s.record.beginOutage(nil)
	s.stopAgent(follower, syscall.SIGKILL)
	s.stopAgent(leader, syscall.SIGKILL)
	time.Sleep(time.Minute) // real time: the length of the fault
	s.settle()

	s.startAgents(leader, follower)
	for _, h := range s.servers {
		harness.AwaitLeader(s.t, h.agent)
	}
	s.record.endOutage(nil)
	s.awaitSpareServer()
	s.replaceInstances(1)
}

// loseServers takes all servers and their disks away, and follows restore.md half a minute later.
func loseServers(s *site) {
	first := s.servers[0]
	s.operate(first, "snapshot", "save", "backup.snap")
	s.shell(first, "cp %s/authority/ca-key.pem .", dataDir)
	s.record.beginOutage(nil)
	for _, h := range s.servers {
		s.stopAgent(h, syscall.SIGKILL)
		s.must(os.RemoveAll(filepath.Join(h.dir, varLib)))
		s.installPackage(h)
	}
	time.Sleep(30 * time.Second) // real time: the length of the fault

	s.operate(first, "init", "-config-dir="+configDir, "-restore=backup.snap", "-ca-key=ca-key.pem")
	s.startAgents(first)
	for _, h := range s.clients() {
		harness.AwaitLeader(s.t, h.agent)
	}
	s.record.endOutage(nil)
	for _, h := range s.servers[1:] {
		s.join(h)
		s.must(h.agent.Ready())
		s.record.endOutage(h)
	}
	s.awaitSpareServer()
	s.replaceInstances(1)
}

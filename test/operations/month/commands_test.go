//go:build linux && month

package month

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"lictor/test/harness"
	"lictor/version"
)

// command is something that an operator does once.
type command struct {
	name  string
	start func(*cluster) // creates the cluster as it is on the first day
	run   func(*cluster)
	takes []holding // what programs rightly lose
}

var commands = []command{
	{name: "takeover", start: (*cluster).startEncryptedConsul, run: takeOver},
	{name: "rollback", start: startTakeover, run: rollBack},
	{name: "secure", start: (*cluster).startPlain, run: secure},
	{name: "secure-after-takeover", start: (*cluster).startPlainConsul, run: func(c *cluster) { takeOver(c); secure(c) }},
	{name: "import", start: withServers(1), run: importCA},
	{name: "rotate", start: withServers(1), run: rotate},
	{
		name: "rotate-finish", start: withServers(1), run: func(c *cluster) { rotate(c); finishRotation(c) },
		// The operator has asked for the removal of the CA that has signed it.
		takes: []holding{firstServiceCertificate},
	},
	{
		name: "evict-client", start: withServers(1), run: evictClient,
		// A token for many machines is likely to be on the stolen one.
		takes: []holding{fleetToken},
	},
	{
		name: "evict-server", start: withServers(3), run: evictServer,
		// The thief has the CA's key, and may have created join tokens.
		takes: []holding{firstServiceCertificate, fleetToken},
	},
	{name: "restore", start: startWithSnapshot, run: restore},
	{
		name: "total-loss", start: withServers(1), run: restoreAfterTotalLoss,
		// The snapshot cannot know which uses of a join token were left.
		takes: []holding{fleetToken},
	},
}

func withServers(n int) func(*cluster) { return func(c *cluster) { c.startWithAuthority(n) } }

func startTakeover(c *cluster) {
	c.startEncryptedConsul()
	replaceConsul(c)
}

func replaceConsul(c *cluster) {
	c.operate("snapshot save", "before.snap")
	c.exchange(c.client, lictor)
	c.exchange(c.server, lictor)
	c.awaitLeader()
	runsConsul := func(m harness.Member) bool { return version.OfMember(m.Tags["build"]) == "" }
	for _, a := range c.agents.Running() { // lictor takeover reads that from gossip
		harness.Await(c, a.Name+" to hear that all agents run Lictor", func() error {
			list, err := a.MemberList(false)
			if err == nil && slices.ContainsFunc(list, runsConsul) {
				err = fmt.Errorf("the members are %+v", list)
			}
			return err
		})
	}
}

func takeOver(c *cluster) {
	replaceConsul(c)
	c.operate("takeover", "-yes")
}

func rollBack(c *cluster) {
	var output harness.Log
	ctx, cancel := context.WithTimeout(c.Context(), harness.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(c.agents.BinDir(), "lictor"), commandLine(c.client, "takeover", "-back")...)
	cmd.Stdout, cmd.Stderr = &output, &output
	c.must(cmd.Start())
	_, err := output.Wait(0, "Next: "+c.server.Name)
	if err == nil {
		c.exchange(c.server, harness.Consul(c))
		err = cmd.Wait()
	}
	if err != nil {
		c.Fatalf("takeover -back: %v\n%s", err, &output)
	}
	c.exchange(c.client, harness.Consul(c))
	c.awaitLeader()
}

func secure(c *cluster) {
	c.operate("secure", "-api", "-yes")
	c.notePorts(c.server, c.client)
	c.hasJoinTokens = true
}

func importCA(c *cluster) {
	_, err := c.agents.OK(c.agents.Dir, "tls", "ca", "create")
	c.must(err)
	c.operate("authority import", "consul-agent-ca.pem", "consul-agent-ca-key.pem")
}

func rotate(c *cluster) { c.operate("authority rotate") }

func finishRotation(c *cluster) {
	harness.Await(c, "the agents to need the old CA no longer", func() error { return c.tryToOperate(0, "authority rotate", "-finish") })
}

func evictClient(c *cluster) {
	stolen := c.agents.AddClient("stolen")
	c.must(c.join(stolen, c.createJoinToken()))
	stolen.Kill()
	c.operate("evict", "-yes", stolen.Name)
}

func evictServer(c *cluster) {
	stolen, err := c.agents.Agent("s3")
	c.must(err)
	stolen.Kill()
	c.awaitLeader()
	const knowsTokens = 2 // the thief has read all ACL tokens, and the operator has not replaced them
	c.must(c.tryToOperate(knowsTokens, "evict", "-yes", stolen.Name))
}

// startWithSnapshot saves a snapshot that is older than everything that the programs get.
func startWithSnapshot(c *cluster) {
	c.startWithAuthority(1)
	c.operate("snapshot save", "old.snap")
}

func restore(c *cluster) { c.operate("snapshot restore", "-yes", "old.snap") }

func restoreAfterTotalLoss(c *cluster) {
	c.operate("snapshot save", "backup.snap")
	c.server.Kill()
	c.must(os.Rename(c.server.DataDir(), filepath.Join(c.server.Dir, "lost")))
	r, err := c.server.Init("-restore=../backup.snap", "-ca-key=lost/authority/ca-key.pem")
	if err != nil || r.Code != 0 {
		c.Fatalf("init exits with %d (%v): %s", r.Code, err, r.Stderr)
	}
	c.must(c.server.Start())
	c.awaitLeader()
}

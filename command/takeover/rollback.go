package takeover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
)

// This file has what a rollback checks before it names a server. Lictor creates a new log in raft/wal. A Consul that ignores that folder
// starts from the last snapshot, and loses all later writes. The command cannot know which release the operator will start.

// backendKey is the setting that says where Consul keeps its log. With -accept, the operator says that Consul reads raft/wal.
const backendKey = "raft_logstore.backend"

// gossipDelay is how long a rollback waits for the tags of a server that has just started.
const gossipDelay = 5 * time.Second

// awaitTags returns the servers as soon as their tags show what there is to roll back, or after gossipDelay. A server that was just
// replaced still has Consul's tags, and then has no State until it has caught up. StartedEmpty comes together with State.
func (t *takeover) awaitTags(ctx context.Context, servers []takeoverServer) []takeoverServer {
	isStarting := func(s takeoverServer) bool { return s.Lictor && s.up && s.State == "" }
	for begun := time.Now(); time.Since(begun) < gossipDelay; {
		if next, _ := t.nextServer(servers); next != nil && !slices.ContainsFunc(servers, isStarting) {
			break
		}
		if !sleep.For(ctx, 500*time.Millisecond) {
			break
		}
		if latest, err := t.servers(); err == nil {
			servers = latest
		}
	}
	return servers
}

// checkLogs returns an error with the way back if Consul may not read the log of some servers.
func (t *takeover) checkLogs(servers []takeoverServer) error {
	var names []string
	var adviceIfDown string
	hasOnlyCopy := false
	for _, s := range servers {
		if !s.StartedEmpty {
			continue
		}
		names = append(names, s.Name)
		hasOnlyCopy = hasOnlyCopy || checkQuorum(s, servers).Others == 0
		if !s.up {
			adviceIfDown += fmt.Sprintf("%s is down. %s.\n", s.Name, removalAdvice(s))
		}
	}
	if !t.rollback || len(names) == 0 || slices.Contains(t.options.Accept, backendKey) {
		return nil
	}
	way := wayByLeaving
	if hasOnlyCopy {
		way = wayBySnapshot
	}
	return fmt.Errorf("Lictor started %s with an empty data_dir, so the log there is in raft/wal. Consul may ignore that folder, and lose "+
		"writes. Prepare for Consul as guides/rollback.md in the manual says.\n%s%s\n"+
		"Consul reads raft/wal by default from 1.21 on, and from 1.15 on if %s is \"wal\". If yours does, skip these steps, and add -accept=%[4]s",
		plural.List(names), adviceIfDown, fmt.Sprintf(way, cli.Program), backendKey)
}

// The ways back for a server that has started empty. The argument is the name of this program.
const (
	wayBySnapshot = `No other server has the data, so go back through a snapshot. The cluster is down from step 2, and empty until step 4:
  1. Stop the programs that write, and run: %[1]s snapshot save back.snap
  2. Stop Lictor on that server with SIGQUIT, and move the folder raft out of its data_dir.
  3. Start Consul there with bootstrap_expect = 1. With access control, get a management token: consul acl bootstrap
  4. Run: consul snapshot restore back.snap
  5. Run this command again.`
	wayByLeaving = `Let Consul get the data from the other servers. Do this for one server at a time, while all others are healthy:
  1. Run %[1]s leave there, and move the folder raft out of its data_dir.
  2. Start Consul there with retry_join, and without bootstrap and bootstrap_expect.
  3. Wait until it is a voter (%[1]s operator raft list-peers), and run this command again.`
)

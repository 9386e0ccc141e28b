// Package consensus runs Raft among the servers of one datacenter. It uses connections of the RPC port, elects and
// replaces leaders, and changes who is in the cluster. Package storage keeps the log and the snapshots on disk. Package fsm
// encodes the commands; this package does not know what they mean.
//
// Package rpc lets only servers of this datacenter open a Raft connection. It identifies them by their certificate,
// or by their address in gossip. This package trusts them. It does not defend against a server that lies.
//
// # What this package adds to hashicorp/raft
//
// The algorithm is that of hashicorp/raft ("Raft" or "the library" in comments), and the messages and files are
// compatible with Consul's. The library is not patched. This package wraps its transport, its stores and its state
// machine, and adds:
//
//   - Fast failover. Followers detect a lost leader sooner than Raft's timers do, and start an election. The leader
//     holds a lease that is short enough for that.
//   - Handling of bad disks. A leader whose disk hangs or fails resigns if the other servers can do better. Writes are refused before
//     the disk is full.
//   - Verified storage. A node does not start with damaged files, and replaces data that is damaged while it runs.
//   - A known age of the state, also after a restart without a leader.
//   - Workarounds for faults of the libraries. docs/development/libraries.md lists each behaviour of a library that this
//     package relies on, with the test that fails if it changes.
//
// # Terms
//
//   - The state is the content of the state machine.
//   - A snapshot covers the log entries up to its last index.
//   - A node halts if it cannot go on safely. It reports the reason through Node.Halted, and the agent stops.
//
// # Map of the source files
//
// The node and its API (begin with node.go):
//
//	node.go                 Node: start, reload, shutdown
//	config.go               Config, Settings, error values, Raft's timers
//	apply.go                writes: Apply and Barrier
//	cataloglock.go          which commands on the catalog may run together
//	slowwrites.go           for how long writes have been slow
//	verifyleader.go         the leader check of a consistent read
//	leadership.go           who leads; runs the leader's duties
//	servers.go              the Raft configuration; leaving the cluster
//	bootstrap.go            creating a new cluster
//	statemachine.go         the wrapper of the state machine, which halts on an unreadable entry
//	catchup.go              bringing the state up to date after a restart
//	stateage.go             how stale the state is
//	raftlogger.go           lowers the level of Raft's routine log lines
//
// Elections and leadership:
//
//	electioncost.go         when an election is better than waiting
//	leaderwatch.go          a follower detects that its leader is gone
//	campaign.go             the follower collects pre-votes, and starts an election
//	votes.go                retries of vote requests, and other fixes for stalled elections
//	lease.go                the leader's lease, and the extra heartbeats that renew it
//	followers.go            what the leader knows about each follower
//	transfer.go             leadership transfer
//	resign.go               a leader that cannot commit gives up the leadership
//
// Messages between servers:
//
//	stream.go               connections and their deadlines
//	transport.go            outgoing messages
//	idleleader.go           an idle leader sends fewer messages
//	receive.go              incoming messages, which the next four files filter
//	foreigncluster.go       refuses messages from another cluster
//	followerahead.go        skips entries that the follower's snapshot covers
//	latesnapshot.go         discards a delayed snapshot
//	uncommittedsnapshot.go  detects a restored snapshot that was never committed
//
// Between Raft and package storage:
//
//	raftreads.go            decides what happens when an entry cannot be read
//	raftwrites.go           retries the writes whose failure Raft does not survive
//	diskwatch.go            measures the syncs, and detects writes that hang or fail
//	tuning.go               changes Raft's settings for a reload, and to shorten the log
//	takesnapshot.go         Snapshot, for a backup
//	restore.go              Restore, from a backup
package consensus

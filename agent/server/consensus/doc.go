// Package consensus runs Raft among the servers of one datacenter. It uses connections of the RPC port, keeps the log
// and the snapshots on disk, and changes who is in the cluster. Package fsm encodes the commands; this package does
// not know what they mean.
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
//   - In a takeover, Lictor replaces the servers of a running Consul cluster. Until the operator finishes the takeover,
//     the cluster may roll back to Consul, so Consul must be able to read all files.
//
// # Files on disk
//
// The files are in DATA/raft, where DATA is the data_dir. The folder wal has the log, the term and the vote, in the format of
// raft-wal. A data directory from an older Consul has them in raft.db instead. The folder snapshots has the snapshots. An
// operator can write the file peers.json to name the remaining servers after a loss of quorum.
//
// If the log or a snapshot is damaged, the node does not start. The error names the file, and the file stays as it
// is. A torn write, which was interrupted when the machine stopped, is not damage, because it was never acknowledged.
// It is removed.
//
// A call of Raft to its log passes through these layers:
//
//	raftReads, raftWrites  handle failed reads and writes, and watch the disk
//	entryCache             keeps the newest entries in memory
//	journal                counts bytes, and keeps the log consistent with the newest snapshot
//	walLog                 raft-wal; or boltLog, for raft.db
//
// # Map of the source files
//
// The node and its API (begin with node.go):
//
//	node.go           Node: start, reload, shutdown
//	config.go         Config, Settings, error values, Raft's timers
//	apply.go          writes: Apply and Barrier
//	verifyleader.go   the leader check of a consistent read
//	lead.go           who leads; runs the leader's duties
//	servers.go        the Raft configuration; leaving the cluster
//	bootstrap.go      creating a new cluster
//	machine.go        the wrapper of the state machine, which halts on an unreadable entry
//	catchup.go        bringing the state up to date after a restart
//	age.go            how stale the state is
//	raftlog.go        lowers the level of Raft's routine log lines
//
// Elections and leadership:
//
//	patience.go       when an election is better than waiting
//	leaderwatch.go    a follower detects that its leader is gone
//	campaign.go       the follower collects pre-votes, and starts an election
//	votes.go          retries of vote requests, and other fixes for stalled elections
//	lease.go          the leader's lease, and the extra heartbeats that renew it
//	followers.go      what the leader knows about each follower
//	transfer.go       leadership transfer
//	resign.go         a leader that cannot commit gives up the leadership
//
// Messages between servers:
//
//	stream.go         connections and their deadlines
//	transport.go      outgoing messages
//	idle.go           an idle leader sends fewer messages
//	receive.go        incoming messages, which the next four files filter
//	foreign.go        refuses messages from another cluster
//	ahead.go          skips entries that the follower's snapshot covers
//	latesnapshot.go   discards a delayed snapshot
//	contradiction.go  detects a restored snapshot that was never committed
//
// The log:
//
//	storage.go        opens the files, and builds the layers of the log
//	raftwrites.go     retries the writes whose failure Raft does not survive
//	entrycache.go     entryCache
//	journal.go        journal
//	compaction.go     takes a snapshot when the log has grown by enough bytes
//	wal.go            walLog: repairs raft-wal after a crash or a failed write
//	walfiles.go       the files of raft-wal; verifies each entry that is read
//	walmeta.go        wal-meta.db: the list of those files, the term and the vote
//	bolt.go           boltLog: raft.db
//	boltcheck.go      verifies what is read from raft.db
//	move.go           moves the log from raft.db to raft-wal at a start
//
// Snapshots:
//
//	takesnapshot.go   Snapshot, for a backup
//	restore.go        Restore, from a backup
//	abandoned.go      undoes a restore that was not completed
//	snapshots.go      the wrapper of Raft's snapshot store
//	knownsnapshot.go  verifies a snapshot each time it is read
//
// Checks at the start, and recovery:
//
//	walcheck.go       checks the whole log
//	walscan.go        parses the file format of raft-wal
//	snapshotcheck.go  checks the newest snapshot
//	endfile.go        end.json, which shows whether the end of the log was lost
//	corrupt.go        the errors for damaged files, with advice for the operator
//	startcheck.go     decides whether a server may start with its data
//	lastseen.go       when the server last ran, for server_rejoin_age_max
//	peers.go          parses peers.json
//	recovery.go       applies peers.json
//
// The disk:
//
//	disk.go           free space
//	diskwatch.go      measures the syncs, and detects writes that hang or fail
//	heal.go           replaces data that is damaged while the node runs
//	folders.go        recognizes the files of this package in linked folders; Discard
//	permissions.go    makes the files readable only by their owner
//	wrap.go           hooks for tests that simulate a disk
package consensus

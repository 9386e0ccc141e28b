// Package storage keeps the Raft log, the term, the vote and the snapshots of one server on disk. It knows nothing about elections
// and messages: those are in package consensus, whose terms apply here too.
//
// What was acknowledged survives a crash or a failed write, and damaged data is never used. A server does not start with damaged
// files, and data that is damaged while the server runs is replaced. Writes are refused before the disk is full.
//
// A server calls Open, which checks the files, and then Storage.Start, which starts Raft on them. While Raft runs, so do the
// methods Heal, ManageDiskSpace and RefreshLastSeen. CloseCleanly is the last call.
//
// # Files on disk
//
// The files are in DATA/raft, where DATA is the data_dir. The folder wal has the log, the term and the vote, in the format of
// raft-wal. A data directory from an older Consul has them in raft.db instead. The folder snapshots has the snapshots. An
// operator can write the file peers.json to name the remaining servers after a loss of quorum.
//
// If the log or a snapshot is damaged, the server does not start. The error names the file, and the file stays as it
// is. A torn write, which was interrupted when the machine stopped, is not damage, because it was never acknowledged.
// It is removed.
//
// In a takeover, Lictor replaces the servers of a running Consul cluster. Until the operator finishes the takeover, the cluster may
// roll back to Consul, so Consul must be able to read all files.
//
// # Map of the source files
//
// Opening and closing (begin with storage.go):
//
//	storage.go           Storage: opens the files, builds the layers of the log, and starts Raft
//	config.go            Config
//	errors.go            the errors for damaged files, with advice for the operator
//	endfile.go           end.json, which shows whether the end of the log was lost
//	startcheck.go        decides whether a server may start with its data
//	lastseen.go          when the server last ran, for server_rejoin_age_max
//	origin.go            whether Lictor or Consul has created the log
//	peersjson.go         parses peers.json
//	recovery.go          applies peers.json
//
// The log. A call passes through entryCache, then journal, and then walLog or boltLog:
//
//	entrycache.go        keeps the newest entries in memory
//	journal.go           counts bytes, and keeps the log consistent with the newest snapshot
//	compaction.go        asks for a snapshot when the log has grown by enough bytes
//	wal.go               walLog: repairs raft-wal after a crash or a failed write
//	walfiles.go          the files of raft-wal; verifies each entry that is read
//	walmeta.go           wal-meta.db: the list of those files, the term and the vote
//	walcheck.go          checks the whole log at the start
//	walscan.go           parses the file format of raft-wal
//	bolt.go              boltLog: raft.db
//	boltcheck.go         verifies what is read from raft.db
//	movetowal.go         moves the log from raft.db to raft-wal at a start
//
// Snapshots:
//
//	snapshots.go         the wrapper of Raft's snapshot store
//	snapshotcheck.go     checks the newest snapshot at the start
//	knownsnapshot.go     verifies a snapshot each time it is read
//	abandonedrestore.go  undoes a restore that was not completed
//
// The disk:
//
//	diskspace.go         free space, and the reserve
//	heal.go              replaces data that is damaged while the server runs
//	linkedfolders.go     recognizes the files of this package in linked folders; Discard
//	permissions.go       makes the files readable only by their owner
//	testhooks.go         hooks for tests that simulate a disk
package storage

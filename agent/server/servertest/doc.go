// Package servertest has servers for tests, which server.New builds. There are two kinds of clusters:
//
//   - A Cluster has simulated Raft and gossip. Each log entry is applied at once, and the test says who leads and who is a member.
//   - A RaftCluster has real Raft and the leader's duties, and simulated gossip.
//
// # Map of the source files
//
//	node.go         starts the servers of a Cluster, with or without an RPC port
//	fakeraft.go     Cluster, and the simulated Raft of one server
//	operators.go    fixed answers for the RPC methods about Raft and autopilot
//	raftcluster.go  RaftCluster
//	gossip.go       a simulated gossip pool, and members for it
//	calls.go        calls RPC methods, and fills the state
//	background.go   calls that block
//	access.go       servers with access control, tokens, and the TLS settings of a joining agent
package servertest

// Package orders has only tests. They go through all orders of events in small clusters, and check three promises in each state:
//
//  1. After lictor evict has exited with 0, the thief has no access: at once, and later.
//  2. No member's statement number goes down without a join token, and none forgets trust or follows a replay.
//  3. Every honest member comes back, by itself or with the join token that it was told to get.
//
// The real functions of package roster and of enroll.Findings make the decisions, with real statements and signatures. Their callers are
// modelled, and each function of the model names the code that it stands for. When you change that code, change the model too.
//
// # How to read it
//
//   - orders_test.go: the scenarios and the tests. Start here.
//   - events_test.go: what can happen. promises_test.go: what is checked. search_test.go: the search.
//   - world_test.go: the state, the network and Raft.
//   - member_test.go, survey_test.go, leader_test.go, datacenters_test.go, operator_test.go, thief_test.go: the actors.
//   - rollback_test.go: the statements that servers have lost.
//
// A scenario names its machines, and the disturbances that may happen to them: a stop, a partition, a theft, a lie, a recovery. Its bound
// limits the disturbances in a history, not the length. Any number of progress events may come between them: a step of the leader, a start, an
// election, an attempt to catch up. Promise 3 is checked when no progress is possible any more.
//
// A failure prints a history with the fewest disturbances. To search deeper in one scenario:
//
//	go test ./agent/trust/roster/orders -v -run 'TestAllOrders/a_stolen_server$' -disturbances 3
//
// # What the promises except
//
//   - A member may follow the thief if he has a majority of the servers that it knew, or if it reaches no working cluster when it decides. It
//     must then come back with a join token.
//   - A member that is at the last statement before a loss may follow a replay until the servers know of that loss, while it reaches
//     none of them, and if a second rollback has lost the statement in which they knew of the first.
//   - An eviction no longer counts when the operator puts the servers back to a time before its end. The operator then evicts again.
//
// # What the model leaves out
//
//   - Raft's own faults. A server has a prefix of the committed log, and the thief is never the leader. peers.json names one server, and the
//     others never return.
//   - The exact moment of some steps. Connected agents follow the log at once, unless they are slow: see world.react.
//   - Clocks. Certificates and rows do not expire, and a wait with a time limit may end at any moment.
//   - The eviction's wait for members that are deciding, join tokens from before an eviction, and a forced change whose key the next
//     leader lacks.
//   - What the thief writes before the roster closes, and what he sends by gossip. He tells all members the same lie, and replays
//     lost statements only to clients. A server that follows them hands out nothing, like one whose Raft data alone was put back.
//   - New servers, more than three servers, more than two datacenters, renames, and the new identity key that comes with a join token.
//   - peers.json on a server that has the statement with a new gossip key, but not yet that key. The cluster then returns to the old key.
//   - A client that joins a new cluster before the restore into it, and restores into the same cluster, which keep the roster.
//   - ACL tokens, auto_encrypt, auto_config, hand-made certificates, lictor keyring -use, and data that earlier builds have stored.
package orders

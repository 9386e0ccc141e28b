// Package route chooses the server for each call, and retries. A Router knows the servers of every datacenter, and sends its calls through
// a client.Pool.
//
// The hold timeout (performance.rpc_hold_timeout) is how long the router retries a call while there is no server or no leader. To demote a
// server is to make calls try it last.
//
// # Slow servers
//
// slowserver.go decides what happens to the calls on a connection that the pool has found silent. Repeatable calls move to another
// server. Writes fail only when there is more evidence that the server is gone. A slow connection is kept until it breaks, or another
// server has proved better. A read with a head start does not wait for that: slowserver_hedge.go sends it to further servers.
//
// # The other files
//
//   - router.go keeps the lists of servers, and leader.go keeps track of the leaders.
//   - choose.go picks the server for a call. request.go says which calls want the leader, and which wait for a server.
//   - call.go has the ways to call. retry.go has the one retry loop, and retry_policy.go the table that decides its next step.
//   - blocking.go keeps a blocking query going, and election.go decides whether it may wait for a new leader.
//   - writer.go gives IDs to writes, which makes them repeatable.
//   - firstanswer.go asks several servers, and takes the first answer.
package route

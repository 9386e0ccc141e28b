// Package client calls the server that its caller names. A Pool keeps one session to each server, and watches its health. It neither
// chooses a server nor retries: package route does that.
//
// # Slow servers
//
// slowserver.go decides when a server is too slow. While calls wait on a quiet connection, the pool pings the server. The connection is
// silent if the ping is not answered in time. Silence alone ends no call: the pool tells its Router (router.go), and route/slowserver.go
// decides what happens to the calls. largecluster.go keeps thousands of agents from dialling other servers at once.
//
// # The other files
//
//   - pool.go keeps the sessions, and session.go the streams of one session.
//   - dial.go opens a connection, and decides between TLS and plaintext. conn.go explains, logs and counts why one has failed.
//   - request.go prepares a call, and call.go sends it. largereplies.go makes large replies take turns.
//   - dedicated.go opens connections outside the sessions, such as those of Raft and snapshots. dedicated_watchdog.go closes them when
//     the session to the same server is silent.
//   - joining.go makes the calls of an agent that has no valid certificate yet.
//   - tlstrial.go tries other TLS settings before they are applied, and recheck.go applies them to the open connections.
package client

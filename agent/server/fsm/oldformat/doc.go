// Package oldformat reads data that earlier builds of Lictor have stored, and that no server writes any more. It must keep working for ever:
// an operator may start a server on an old data directory, or restore an old snapshot.
//
// Format 1 is the format of the log and the snapshots of commit 84fec28. This package decodes it into today's requests and objects, and
// package fsm applies and restores those. Logs are not converted, because only Raft knows which entries are committed. The rules by which the
// store applies such entries are in state/format1.go.
//
// Later builds have stored some objects in format 2 whose meaning has changed. Migration rewrites those.
package oldformat

package memory

import "sync"

// All caches of an agent together take an eighth of its memory, up to maxForCaches. Each cache has a fixed part of that, so that the
// callers of one cannot empty another.
const maxForCaches = 512 << 20

// Cache is the part of one cache, in 32nds. The parts on a client agent, and those on a server, add up to at most 32.
type Cache int

// The caches of an agent.
const (
	DNSCache     Cache = 8
	HTTPCache    Cache = 8 // answers for ?cached
	Views        Cache = 8 // only on a client agent
	Rights       Cache = 4 // the permissions of tokens that other agents have resolved
	Certificates Cache = 2 // of services

	// Only on a server.
	LocalRights    Cache = 7 // the permissions of the tokens in its own state
	LeaderRights   Cache = 1 // those that the leader has resolved while this server was behind
	EncodedAnswers Cache = 2
)

// Bytes returns how much memory the cache may take.
func (c Cache) Bytes() int { return int(cachesTotal()) / 32 * int(c) }

var cachesTotal = sync.OnceValue(func() uint64 { return min(total()/8, maxForCaches) })

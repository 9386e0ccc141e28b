package gossip

import (
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file recognizes messages that contain or change gossip keys. A pool with a key always encrypts such messages,
// even while it sends all others in plaintext, and it accepts no plaintext request to change keys. Otherwise an
// unauthenticated peer could read the keys, or install its own, while a cluster turns encryption on.

// queryMsg and answerMsg are Serf's messages of a query, with its fields in its order: see decode.
type queryMsg struct {
	LTime       uint64
	ID          uint32
	Addr        []byte
	Port        uint16
	SourceNode  string
	Filters     [][]byte
	Flags       uint32
	RelayFactor uint8
	Timeout     time.Duration
	Name        string
}

type answerMsg struct {
	LTime   uint64
	ID      uint32
	From    string
	Flags   uint32
	Payload []byte
}

// changesNoKeys reports whether a message of memberlist cannot change a keyring. It returns false for a query that
// changes keys, and for a relay message, which could contain such a query.
func changesNoKeys(kind byte, body []byte) bool {
	if kind != msgUser || len(body) == 0 {
		return true
	}
	if body[0] == serfRelay {
		return false
	}
	if body[0] != serfQuery {
		return true
	}
	var q queryMsg
	if decode(body[1:], &q) != nil {
		return true // Serf cannot read the query either
	}
	onlyLists := q.Name == serf.InternalQueryPrefix+keyQueries["list"]
	return !isKeyQuery(q.Name) || onlyLists
}

// hasNoKeys reports whether a message of memberlist contains no gossip keys. Keys are in the requests that change a keyring,
// and in the answers to queries about keys.
func hasNoKeys(kind byte, body []byte) bool {
	isAnswer := kind == msgUser && len(body) > 0 && body[0] == serfAnswer
	if !isAnswer {
		return changesNoKeys(kind, body)
	}
	var a answerMsg
	answersKeyQuery := decode(body[1:], &a) == nil && len(a.Payload) > 0 && a.Payload[0] == msgKeyResponse
	return !answersKeyQuery
}

package gossip

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file answers the queries with which members manage the keyrings of all members
// (keyquery.go sends them). Serf would answer them itself, but only from a keyring that it
// has had since its start, and it overwrites the keyring file in place.

// keyAnswer is Serf's message with the answer to a query about keys.
type keyAnswer struct {
	Result     bool
	Message    string
	Keys       []string // in base64
	PrimaryKey string
}

// errNoKeyring's text is Serf's.
var errNoKeyring = errors.New("Keyring is empty (encryption not enabled)")

// maxKeyQueries is how many queries about keys may wait for their answers. More are
// dropped; members ask again.
const maxKeyQueries = 64

// interceptKeyQueries returns a channel for Serf's events. It answers queries about keys and
// passes all other events on to next, until the link is closed.
func (p *Pool) interceptKeyQueries(next chan<- serf.Event) chan<- serf.Event {
	events, queries := make(chan serf.Event, eventBuffer), make(chan *serf.Query, maxKeyQueries)
	// Serf may wait for the other loop while it holds the lock that an answer needs.
	p.loops.Go(func() {
		for {
			select {
			case <-p.link.life.Done():
				return
			case q := <-queries:
				p.answerKeyQuery(q)
			}
		}
	})
	p.loops.Go(func() {
		for {
			select {
			case <-p.link.life.Done():
				return
			case event := <-events:
				if q, ok := event.(*serf.Query); ok && isKeyQuery(q.Name) {
					select {
					case queries <- q:
					default:
						p.warn("key queries", "too many requests about gossip keys: some get no answer", "pool", p.cfg.Kind.String())
					}
					// Serf's snapshot notes the time of each query. Serf does nothing else with
					// a query of this name.
					event = &serf.Query{LTime: q.LTime, Name: serf.InternalQueryPrefix + "ping"}
				}
				if !deliver(p.link, next, event) {
					return
				}
			}
		}
	})
	return events
}

func isKeyQuery(name string) bool {
	name, internal := strings.CutPrefix(name, serf.InternalQueryPrefix)
	for _, query := range keyQueries {
		if internal && name == query {
			return true
		}
	}
	return false
}

func (p *Pool) answerKeyQuery(q *serf.Query) {
	op := strings.TrimPrefix(q.Name, serf.InternalQueryPrefix)
	a, err := p.runKeyQuery(op, q.Payload)
	from := oneLine(fmt.Sprintf("%.128s", q.SourceNode()))
	if err != nil {
		a.Message = err.Error()
		p.warn(op, "a request to "+op+" failed", "pool", p.cfg.Kind.String(), "from", from, "error", err)
	}
	a.Result = err == nil
	all := len(a.Keys)
	for {
		err := q.Respond(message(msgKeyResponse, a))
		if err == nil {
			return
		}
		if len(a.Keys) == 0 {
			p.warn("answer", "could not answer a request to "+op, "pool", p.cfg.Kind.String(), "from", from, "error", err)
			return
		}
		a.Keys = a.Keys[:len(a.Keys)-1] // the answer may have been too large for a packet
		a.Message = fmt.Sprintf("truncated key list response, showing first %d of %d keys", len(a.Keys), all)
	}
}

func (p *Pool) runKeyQuery(op string, payload []byte) (a keyAnswer, err error) {
	if op == keyQueries["list"] {
		e := p.link.encryption.Load()
		if e.keys == nil {
			return a, errNoKeyring
		}
		for _, key := range e.keys.raw {
			a.Keys = append(a.Keys, base64.StdEncoding.EncodeToString(key))
		}
		a.PrimaryKey = a.Keys[0]
		return a, nil
	}
	var request struct{ Key []byte }
	if len(payload) == 0 || decode(payload[1:], &request) != nil {
		return a, errors.New("the request cannot be read")
	}
	change := map[string]func(*keys, []byte) (*keys, error){
		keyQueries["install"]: (*keys).with, keyQueries["use"]: (*keys).using, keyQueries["remove"]: (*keys).without,
	}[op]
	return a, p.changeKeys(func(k *keys) (*keys, error) {
		now, err := change(k, request.Key)
		if now != k {
			p.log.Info("asked to "+op, "pool", p.cfg.Kind.String(), "key", Fingerprint(request.Key))
		}
		return now, err
	})
}

// A pool with a key sends gossip keys only encrypted, also while it sends all else in
// plaintext. In plaintext, it accepts no request to change keys. Otherwise a stranger could
// ask for the keys, or install his own, while a cluster turns encryption on.

// changesNoKeys reports whether a message of memberlist is no request to change keys, nor one
// to pass on another message, which could be such a request.
func changesNoKeys(kind byte, body []byte) bool {
	if kind != msgUser || len(body) == 0 {
		return true
	}
	if body[0] != serfQuery {
		return body[0] != serfRelay
	}
	var q struct { // Serf's fields in Serf's order: see decode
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
	return decode(body[1:], &q) != nil ||
		!isKeyQuery(q.Name) || q.Name == serf.InternalQueryPrefix+keyQueries["list"]
}

// hasNoKeys reports whether a message of memberlist contains no gossip keys.
func hasNoKeys(kind byte, body []byte) bool {
	if kind != msgUser || len(body) == 0 || body[0] != serfAnswer {
		return changesNoKeys(kind, body)
	}
	var a struct {
		LTime   uint64
		ID      uint32
		From    string
		Flags   uint32
		Payload []byte
	}
	return decode(body[1:], &a) != nil || len(a.Payload) == 0 || a.Payload[0] != msgKeyResponse
}

package gossip

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
)

// This file answers the queries that manage the keyrings of all members (keyquery.go sends them). Serf could answer
// them itself, but only from a keyring that it has had since its start, and it would not replace the keyring file
// atomically.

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

// divertKeyQuery puts q into the queue if q is a query about keys, and returns a harmless substitute for Serf. It returns
// any other query unchanged.
func (p *Pool) divertKeyQuery(q *serf.Query, queue chan<- *serf.Query) *serf.Query {
	if !isKeyQuery(q.Name) {
		return q
	}
	select {
	case queue <- q:
	default:
		p.warn("key queries", "too many requests about gossip keys: some get no answer", "pool", p.cfg.Kind.String())
	}
	// Serf's snapshot must still record the Lamport time of the query. Serf does nothing else with a ping query.
	return &serf.Query{LTime: q.LTime, Name: serf.InternalQueryPrefix + "ping"}
}

// answerKeyQueries answers the queued queries until the pool's transport (p.link) is closed. It cannot run on the goroutine of
// interceptEvents: Serf may hold the lock that an answer needs while it waits for interceptEvents to take the next event.
func (p *Pool) answerKeyQueries(queue <-chan *serf.Query) {
	for {
		select {
		case <-p.link.lifetime.Done():
			return
		case q := <-queue:
			p.answerKeyQuery(q)
		}
	}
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
	answer, err := p.runKeyQuery(op, q.Payload)
	sender := oneLine(fmt.Sprintf("%.128s", q.SourceNode()))
	if err != nil {
		answer.Message = err.Error()
		p.warn(op, "a request to "+op+" failed", "pool", p.cfg.Kind.String(), "from", sender, "error", err)
	}
	answer.Result = err == nil
	p.delayAnswer(q)
	// Respond fails if the answer is too large for a packet. Drop keys from the end of the list until the answer fits.
	totalKeys := len(answer.Keys)
	for {
		err := q.Respond(message(msgKeyResponse, answer))
		if err == nil {
			return
		}
		if len(answer.Keys) == 0 {
			p.warn("answer", "could not answer a request to "+op, "pool", p.cfg.Kind.String(), "from", sender, "error", err)
			return
		}
		answer.Keys = answer.Keys[:len(answer.Keys)-1]
		answer.Message = fmt.Sprintf("truncated key list response, showing first %d of %d keys", len(answer.Keys), totalKeys)
	}
}

// answerSpacing is the average time between two answers, as the asking member receives them. If thousands of members
// answered at once, their packets would overflow its buffers.
const answerSpacing = 400 * time.Microsecond

// delayAnswer waits for a random time that grows with the size of the pool. It uses at most half of the time until the
// query's deadline.
func (p *Pool) delayAnswer(q *serf.Query) {
	longest := min(time.Duration(p.NumAlive())*answerSpacing, time.Until(q.Deadline())/2)
	select {
	case <-time.After(sleep.Jitter(longest, 0, 1)):
	case <-p.link.lifetime.Done():
	}
}

// runKeyQuery runs one operation on this node's keyring. op is the name of Serf's query.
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
		keyQueries["install"]: (*keys).withKey, keyQueries["use"]: (*keys).withPrimary, keyQueries["remove"]: (*keys).withoutKey,
	}[op]
	return a, p.changeKeys(func(k *keys) (*keys, error) {
		changed, err := change(k, request.Key)
		p.cfg.OnLimit.Failed(err) // the answer carries only its text
		if changed != k {
			p.log.Info("asked to "+op, "pool", p.cfg.Kind.String(), "key", Fingerprint(request.Key))
		}
		return changed, err
	})
}

// The rest of this file recognizes messages that contain or change gossip keys. A pool with a key always encrypts such messages,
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

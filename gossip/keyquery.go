package gossip

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/plural"
)

// This file changes the keyrings of all members, with Serf's own queries. Serf's key
// manager sends each query once and only counts the answers. A query can get lost, and
// then a key rotation would stop half-way without naming the member that missed it. So
// this file sends the query again, and names the members that have not answered.

// KeyResult is what the nodes of a pool answered to a keyring operation: how
// many hold each base64 key, and what is to be said of single nodes, also that one
// has not answered.
type KeyResult struct {
	Messages                  map[string]string
	Keys, PrimaryKeys         map[string]int
	NumNodes, NumResp, NumErr int
}

// Names of Serf's queries by operation, and the types of their messages.
var keyQueries = map[string]string{"list": "list-keys", "install": "install-key", "use": "use-key", "remove": "remove-key"}

// ErrNotEncrypted is the error of a change of keys in a pool that has none. Its text is
// Consul's.
var ErrNotEncrypted = errors.New("No keyring to modify (encryption not enabled)")

const (
	msgKeyRequest  = 7
	msgKeyResponse = 8
)

// Keyring runs an operation on all members of the pool: list, install, use or remove. key
// is in base64, and not needed for list. Keyring waits at most for the time of two
// queries. It always returns a result, even with an error; the result then names the
// members that failed. It refuses to remove a key that a member still encrypts with.
func (p *Pool) Keyring(op, key string, relay uint8) (*KeyResult, error) {
	if keyQueries[op] == "" {
		return &KeyResult{}, fmt.Errorf("gossip: no keyring operation %.32q", op)
	}
	if op == "list" {
		return p.askKeyrings(op, nil, relay)
	}
	if !p.Encrypted() {
		return &KeyResult{NumNodes: p.NumAlive()}, ErrNotEncrypted
	}
	raw, err := base64.StdEncoding.DecodeString(key)
	if err != nil {
		return &KeyResult{}, errors.New("the key is not base64")
	}
	if err := memberlist.ValidateKey(raw); err != nil {
		return &KeyResult{}, err
	}
	p.rotating.Lock()
	defer p.rotating.Unlock()
	if op == "remove" {
		if err := p.mayRemove(key, relay); err != nil {
			return &KeyResult{NumNodes: p.NumAlive()}, err
		}
	}
	return p.askKeyrings(op, raw, relay)
}

// mayRemove returns an error if a member still encrypts with the key. Members that have
// removed the key could no longer understand that one.
func (p *Pool) mayRemove(key string, relay uint8) error {
	r, err := p.askKeyrings("list", nil, relay)
	if n := r.PrimaryKeys[key]; n > 0 {
		return fmt.Errorf("Removing the primary key is not allowed: %d of %s %s with it", n, plural.Count(r.NumNodes, "node"), plural.Pick(n, "encrypts", "encrypt"))
	}
	if err != nil {
		return fmt.Errorf("cannot tell whether every node has stopped using the key: %w", err)
	}
	return nil
}

// againTime limits the second query. By then few members are missing, and the caller has
// a deadline of its own. maxFiltered keeps the list of their names within the size of a
// query.
const (
	againTime   = 5 * time.Second
	maxFiltered = 400 // bytes of names
)

// askKeyrings sends an operation to all members that are alive, and a second time to
// those that did not answer. If these are too many to name in a query, it asks everybody
// again. That is safe, because every operation may run twice.
func (p *Pool) askKeyrings(op string, key []byte, relay uint8) (*KeyResult, error) {
	res := &KeyResult{Messages: map[string]string{}, Keys: map[string]int{}, PrimaryKeys: map[string]int{}}
	request := message(msgKeyRequest, struct{ Key []byte }{key})
	answered := map[string]bool{}
	missing := p.silent(answered)
	for try := 0; try < 2 && len(missing) > 0; try++ {
		params := p.serf().DefaultQueryParams()
		params.RelayFactor = relay
		if try > 0 {
			params.Timeout = min(params.Timeout, againTime)
			if len(strings.Join(missing, " ")) <= maxFiltered {
				params.FilterNodes = missing
			}
		}
		q, err := p.Query(serf.InternalQueryPrefix+keyQueries[op], request, params)
		if err != nil {
			return res, err
		}
		for r := range q.ResponseCh() {
			if answered[r.From] {
				continue
			}
			answered[r.From] = true
			res.add(r)
			if missing = slices.DeleteFunc(missing, func(name string) bool { return name == r.From }); len(missing) == 0 {
				break
			}
		}
		q.Close()
		missing = p.silent(answered)
	}
	for _, name := range missing {
		res.Messages[name] = "no answer: check that the agent runs and has this pool's gossip key"
	}
	res.NumResp = len(answered)
	res.NumNodes = res.NumResp + len(missing)
	switch {
	case res.NumErr > 0:
		return res, fmt.Errorf("%d/%d nodes reported failure", res.NumErr, res.NumNodes)
	case len(missing) > 0:
		return res, fmt.Errorf("%d/%d nodes reported success", res.NumResp, res.NumNodes)
	}
	return res, nil
}

// silent returns the names of the live members that have not answered, sorted.
func (p *Pool) silent(answered map[string]bool) (names []string) {
	for _, m := range p.Members() {
		if m.Status == serf.StatusAlive && !answered[m.Name] {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// add takes in what one node has answered.
func (r *KeyResult) add(from serf.NodeResponse) {
	var answer keyAnswer
	if len(from.Payload) < 1 || from.Payload[0] != msgKeyResponse || decode(from.Payload[1:], &answer) != nil {
		answer.Message = "the answer cannot be read"
	}
	if !answer.Result {
		r.NumErr++
	}
	if answer.Message != "" || !answer.Result {
		r.Messages[from.From] = answer.Message
	}
	for _, key := range answer.Keys {
		r.Keys[key]++
	}
	if answer.PrimaryKey != "" {
		r.PrimaryKeys[answer.PrimaryKey]++
	}
}

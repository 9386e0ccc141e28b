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

	"lictor/internal/text/plural"
)

// This file changes the keyrings of all members, with Serf's own queries. Serf's key
// manager sends each query once and only counts the answers. A query can get lost, and
// then a key rotation would stop half-way without naming the member that missed it. So
// this file sends the query again, and names the members that have not answered.

// KeyResult has the answers of a pool's members to a keyring operation.
type KeyResult struct {
	Messages                  map[string]string // by node name: its error or remark, or that it has not answered
	Keys, PrimaryKeys         map[string]int    // by base64 key: how many nodes have it, and how many encrypt with it
	NumNodes, NumResp, NumErr int
}

func newKeyResult() *KeyResult {
	return &KeyResult{Messages: map[string]string{}, Keys: map[string]int{}, PrimaryKeys: map[string]int{}}
}

// keyQueries has the name of Serf's query for each operation.
var keyQueries = map[string]string{"list": "list-keys", "install": "install-key", "use": "use-key", "remove": "remove-key"}

// ErrNotEncrypted is the error of a change of keys in a pool that has none. Its text is
// Consul's.
var ErrNotEncrypted = errors.New("No keyring to modify (encryption not enabled)")

// Types of Serf's messages in the payload of a query about keys, and in the payload of its answer.
const (
	msgKeyRequest  = 7
	msgKeyResponse = 8
)

// Keyring runs an operation on all members of the pool: list, install, use or remove. key is in base64, and not needed for
// list. relay is Serf's relay factor: how many other members pass on each answer. An operation waits at most for the time of
// two queries. To remove a key takes two operations: Keyring first lists the keys, and refuses if a member still encrypts with that
// key. Keyring always returns a result, even with an error; the result then names the members that failed.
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
	p.keyringOpMu.Lock()
	defer p.keyringOpMu.Unlock()
	if op == "remove" {
		if err := p.checkKeyUnused(raw, relay); err != nil {
			return &KeyResult{NumNodes: p.NumAlive()}, err
		}
	}
	return p.askKeyrings(op, raw, relay)
}

// checkKeyUnused returns an error if a member still encrypts with the key. Members that have
// removed the key could not decrypt that member's gossip.
func (p *Pool) checkKeyUnused(key []byte, relay uint8) error {
	r, err := p.askKeyrings("list", nil, relay)
	if n := r.PrimaryKeys[base64.StdEncoding.EncodeToString(key)]; n > 0 {
		return fmt.Errorf("Removing the primary key is not allowed: %d of %s %s with it",
			n, plural.Count(r.NumNodes, "node"), plural.Pick(n, "encrypts", "encrypt"))
	}
	if err != nil {
		return fmt.Errorf("cannot tell whether every agent has stopped using the key: %w", err)
	}
	return nil
}

// Limits of the second query, which goes to the members that have not answered the first.
const (
	retryTimeout = 5 * time.Second // few members are missing by then, and the caller has a deadline of its own
	maxFiltered  = 400             // bytes of member names in the query's filter, so that the query does not get too large
)

// askKeyrings sends an operation to all live members, and a second time to the members that did not answer. If their
// names do not fit into a query, the second query goes to all members. That is safe, because every operation is
// idempotent.
func (p *Pool) askKeyrings(op string, key []byte, relay uint8) (*KeyResult, error) {
	res := newKeyResult()
	request := message(msgKeyRequest, struct{ Key []byte }{key})
	answered := map[string]bool{}
	missing := p.missingMembers(answered)
	for try := 0; try < 2 && len(missing) > 0; try++ {
		params := p.serf().DefaultQueryParams()
		params.RelayFactor = relay
		if try > 0 {
			params.Timeout = min(params.Timeout, retryTimeout)
			if len(strings.Join(missing, " ")) <= maxFiltered {
				params.FilterNodes = missing
			}
		}
		q, err := p.Query(serf.InternalQueryPrefix+keyQueries[op], request, params)
		if err != nil {
			return res, err
		}
		awaited := len(missing)
		for r := range q.ResponseCh() {
			if answered[r.From] {
				continue
			}
			answered[r.From] = true
			res.add(r)
			if _, wasMissing := slices.BinarySearch(missing, r.From); wasMissing {
				awaited--
			}
			if awaited == 0 {
				break
			}
		}
		q.Close()
		missing = p.missingMembers(answered)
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

// missingMembers returns the names of the live members that have not answered, sorted.
func (p *Pool) missingMembers(answered map[string]bool) (names []string) {
	for _, m := range p.Members() {
		if m.Status == serf.StatusAlive && !answered[m.Name] {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// add adds the answer of one node to the result.
func (r *KeyResult) add(response serf.NodeResponse) {
	var answer keyAnswer
	if len(response.Payload) < 1 || response.Payload[0] != msgKeyResponse || decode(response.Payload[1:], &answer) != nil {
		answer.Message = "the answer cannot be read"
	}
	if !answer.Result {
		r.NumErr++
	}
	if answer.Message != "" || !answer.Result {
		r.Messages[response.From] = answer.Message
	}
	for _, key := range answer.Keys {
		r.Keys[key]++
	}
	if answer.PrimaryKey != "" {
		r.PrimaryKeys[answer.PrimaryKey]++
	}
}

package command

import (
	"encoding/base64"
	"errors"
	"path"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// kvKey removes a leading slash, which people often write. A key that begins with one is written with two.
func kvKey(arg string) string { return strings.TrimPrefix(arg, "/") }

// pathNames reports whether the path of a request can name a key. Agents refuse control characters there, the API
// module removes a slash at the start of the key, and agents or proxies redirect a path with //, /./ or /../.
func pathNames(key string) bool {
	whole := "/" + strings.TrimSuffix(key, "/")
	return wire.PlainName(key) && !strings.HasPrefix(key, "/") && path.Clean(whole) == whole
}

// inTransaction does one thing with a key in a transaction, which can name every key in UTF-8.
func (h *httpClient) inTransaction(op *api.KVTxnOp, q *api.QueryOptions) (pairs api.KVPairs, err error) {
	if !utf8.ValidString(op.Key) {
		return nil, errors.New("the key can be sent neither in a path nor in JSON, because it is not in UTF-8")
	}
	ok, reply, _, err := h.Txn().Txn(api.TxnOps{{KV: op}}, q)
	if err != nil {
		return nil, err
	}
	if !ok && len(reply.Errors) > 0 {
		if what := reply.Errors[0].What; op.Verb != api.KVGet || !strings.HasSuffix(what, "doesn't exist") {
			return nil, errors.New(what)
		}
		return nil, nil
	}
	for _, r := range reply.Results {
		pairs = append(pairs, r.KV)
	}
	return pairs, nil
}

// readKeys returns a key, or with recurse all keys that begin with it. If a script has put it together with a slash
// too many, and there is no such key, the agent leads to the one that is meant.
func (h *httpClient) readKeys(key string, recurse bool, q *api.QueryOptions) (pairs api.KVPairs, err error) {
	if !pathNames(key) {
		op := &api.KVTxnOp{Verb: api.KVGet, Key: key}
		if recurse {
			op.Verb = api.KVGetTree
		}
		if pairs, err = h.inTransaction(op, q); len(pairs) > 0 || err != nil || !wire.PlainName(key) || strings.HasPrefix(key, "/") {
			return pairs, err
		}
	}
	if recurse {
		pairs, _, err = h.KV().List(key, q)
		return pairs, err
	}
	p, _, err := h.KV().Get(key, q)
	if p == nil {
		return nil, err
	}
	return api.KVPairs{p}, err
}

// writeKey writes a key with the verb set, cas, lock or unlock. It returns false if the condition does not hold.
func (h *httpClient) writeKey(verb api.KVOp, p *api.KVPair) (done bool, err error) {
	switch kv := h.KV(); {
	case !pathNames(p.Key):
		_, err = h.inTransaction(&api.KVTxnOp{Verb: verb, Key: p.Key, Value: p.Value, Flags: p.Flags, Index: p.ModifyIndex, Session: p.Session}, nil)
		done = err == nil
	case verb == api.KVCAS:
		done, _, err = kv.CAS(p, nil)
	case verb == api.KVLock:
		done, _, err = kv.Acquire(p, nil)
	case verb == api.KVUnlock:
		done, _, err = kv.Release(p, nil)
	default:
		_, err = kv.Put(p, nil)
		done = err == nil
	}
	return done, err
}

// kvText returns a value as it is printed: in base64 if encode is set.
func kvText(value []byte, encode bool) string {
	if encode {
		return base64.StdEncoding.EncodeToString(value)
	}
	return string(value)
}

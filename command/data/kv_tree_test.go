package data_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/command/clitest"
)

// smallAgent refuses responses with more keys or names than its limits.
type smallAgent struct {
	keys              []string
	maxKeys, maxNames int
	refusal           string
	unlisted          string // a prefix that the token may read, but not list
	broken            string // a prefix whose response ends early
}

func (a smallAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	prefix, q := strings.TrimPrefix(r.URL.Path, "/v1/kv/"), r.URL.Query()
	isTxn, isList := r.URL.Path == "/v1/txn", q.Has("recurse") || q.Has("keys")
	if isTxn {
		var ops api.TxnOps
		json.NewDecoder(r.Body).Decode(&ops)
		prefix, isList = ops[0].KV.Key, ops[0].KV.Verb == api.KVGetTree
	}
	var names []string
	var pairs api.KVPairs
	var txn api.TxnResponse
	for _, key := range a.keys {
		if key == prefix || isList && strings.HasPrefix(key, prefix) {
			pair := &api.KVPair{Key: key, Value: []byte(key)}
			if _, after, cut := strings.Cut(key[len(prefix):], "/"); cut && q.Has("separator") {
				key = strings.TrimSuffix(key, after)
			}
			names, pairs, txn.Results = append(names, key), append(pairs, pair), append(txn.Results, &api.TxnResult{KV: pair})
		}
	}
	names = slices.Compact(names)
	w.Header().Set("X-Consul-Index", "1")
	w.Header().Set("X-Consul-LastContact", "0")
	switch {
	case !q.Has("stale") || q.Get("dc") != "dc2":
		http.Error(w, "a flag is missing", http.StatusBadRequest)
	case isList && a.unlisted != "" && strings.HasPrefix(prefix, a.unlisted) && isTxn:
		w.WriteHeader(http.StatusConflict)
		json.NewEncoder(w).Encode(api.TxnResponse{Errors: api.TxnErrors{{What: "Permission denied: token lacks permission 'key:list'"}}})
	case isList && a.unlisted != "" && strings.HasPrefix(prefix, a.unlisted):
		http.Error(w, "Permission denied", http.StatusForbidden)
	case q.Has("keys") && len(names) > a.maxNames, !q.Has("keys") && len(pairs) > a.maxKeys:
		http.Error(w, a.refusal, http.StatusInternalServerError)
	case isTxn:
		json.NewEncoder(w).Encode(txn)
	case len(pairs) == 0:
		w.WriteHeader(http.StatusNotFound)
	case q.Has("keys"):
		json.NewEncoder(w).Encode(names)
	case a.broken != "" && strings.HasPrefix(prefix, a.broken):
		text, _ := json.Marshal(pairs)
		w.Write(text[:len(text)-1])
	default:
		json.NewEncoder(w).Encode(pairs)
	}
}

func (a smallAgent) run(t *testing.T, command string, args ...string) (status int, stdout, stderr string) {
	srv := httptest.NewServer(a)
	defer srv.Close()
	r := clitest.Run(t, nil, nil, slices.Concat([]string{"kv", command, "-http-addr=" + srv.URL, "-stale", "-datacenter=dc2"}, args)...)
	return r.Status, r.Out, r.ErrOut
}

func TestKeysAreReadInParts(t *testing.T) {
	keys := []string{"/x", "a", "a/", "a/\n", "a/.b", "a//b", "a/b%41", "a/c/1", "a/c/2", "a/c/3", "a/c/4", "a/é", "a/ü", "a/\xff", "b"}
	valid := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return key == "a/\xff" })
	const tooLarge = "the answer has more than 67108864 bytes or 16777216 names and values: ask for less at a time"
	for name, agent := range map[string]smallAgent{
		"by their names":       {keys: valid, maxKeys: 2, maxNames: 99, refusal: tooLarge},
		"names are not UTF-8":  {keys: keys, maxKeys: 4, maxNames: 99, refusal: tooLarge},
		"too many names":       {keys: keys, maxKeys: 3, maxNames: 3, refusal: tooLarge},
		"a part is not listed": {keys: valid, maxKeys: 2, maxNames: 99, refusal: tooLarge, unlisted: "a/c"},
		"nor in a transaction": {keys: valid, maxKeys: 2, maxNames: 99, refusal: tooLarge, unlisted: "a/."},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			unlimited := smallAgent{keys: agent.keys, maxKeys: 99, maxNames: 99}
			for _, args := range [][]string{{"export"}, {"get", "-recurse", "-detailed", "a/"}, {"get", "-keys", "a/"}} {
				_, want, _ := unlimited.run(t, args[0], args[1:]...)
				status, got, stderr := agent.run(t, args[0], args[1:]...)
				if status != 0 || got != want || want == "" {
					t.Errorf("%v: status %d, %s\ngot  %q\nwant %q", args, status, stderr, got, want)
				}
				if args[0] == "export" && strings.Count(stderr, "may be inconsistent") != 1 {
					t.Errorf("%v warns: %s", args, stderr)
				}
			}
		})
	}
}

func TestAnExportThatFailsIsNoDocument(t *testing.T) {
	agent := smallAgent{maxKeys: 2000, maxNames: 9999, refusal: "ask for less at a time", broken: "2"}
	for i := range 3000 {
		agent.keys = append(agent.keys, fmt.Sprintf("%04d", i))
	}
	status, stdout, stderr := agent.run(t, "export")
	if status != 1 || stdout == "" || json.Valid([]byte(stdout)) || !strings.Contains(stderr, "The output is incomplete") {
		t.Errorf("status %d, %d bytes: %s", status, len(stdout), stderr)
	}
}

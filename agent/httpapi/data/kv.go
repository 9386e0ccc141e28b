package data

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

var errNoKey = handler.Errorf(http.StatusBadRequest, "Missing key name")

// KV serves /v1/kv/KEY: it reads, writes and deletes keys.
func (a *API) KV(w http.ResponseWriter, r *handler.Request) error {
	key := r.Name()
	switch r.Method {
	case http.MethodGet:
		if r.Params.Flag("keys") {
			return a.kvKeys(w, r, key)
		}
		return a.kvGet(w, r, key)
	case http.MethodPut:
		return a.kvPut(w, r, key)
	}
	return a.kvDelete(w, r, key)
}

func (a *API) kvGet(w http.ResponseWriter, r *handler.Request, key string) error {
	method, recurse := wire.MethodKVSGet, r.Params.Flag("recurse")
	if recurse {
		method = wire.MethodKVSList
	} else if key == "" {
		return errNoKey
	}
	req := &wire.KeyRequest{Datacenter: r.DC(), Key: key}
	if !r.Params.Flag("raw") || recurse { // answer with JSON; ?raw applies only to a single key
		return a.Servers.Answer(w, r, handler.PlainRead, method, req)
	}
	reply, err := a.Servers.Read[wire.IndexedDirEntries](w, r, handler.PlainRead, method, req)
	if err != nil {
		return err
	}
	if len(reply.Entries) == 0 {
		return handler.ErrEmptyNotFound
	}
	return r.WriteRaw(w, reply.Entries[0].Value)
}

func (a *API) kvKeys(w http.ResponseWriter, r *handler.Request, prefix string) error {
	separator := cmp.Or(r.Params.Get("separator"), r.Params.Get("seperator")) // Consul accepts the second spelling too
	req := &wire.KeyListRequest{Datacenter: r.DC(), Prefix: prefix, Seperator: separator}
	if !r.Params.Flag("escaped") {
		return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodKVSListKeys, req)
	}
	read := a.Servers.NewRead(wire.MethodKVSListKeys, req, func(reply apijson.Reply) {
		list := reply.(*wire.IndexedKeyList)
		list.Keys = handler.Convert(list.Keys, escapeKey)
	})
	read.Name += " escaped"
	return a.Servers.AnswerRead(w, r, handler.PlainRead, read)
}

// escapeKey returns a string from which percent-decoding yields the exact key. JSON cannot carry bytes that are not UTF-8.
func escapeKey(key string) string {
	if !utf8.ValidString(key) || strings.Contains(key, "%") {
		return url.PathEscape(key)
	}
	return key
}

// checkExclusive returns an error if the request has more than one of the given parameters.
func checkExclusive(q handler.Params, names ...string) error {
	var given []string
	for _, name := range names {
		if q.Has(name) {
			given = append(given, url.QueryEscape(name)+"="+url.QueryEscape(q.Get(name)))
		}
	}
	if len(given) > 1 {
		return handler.Errorf(http.StatusBadRequest, "Conflicting flags: %.400s\n", strings.Join(given, "&"))
	}
	return nil
}

// checkKey returns an error for a key that this agent refuses to write, whether the key is in the URL path or in a transaction:
//
//   - a key with control characters, because admit refuses a URL path with them, unless the path filter is disabled;
//   - if key validation is on, a key with a ".." segment, which is dangerous for programs that use keys as file paths
//     or URLs, and a key with spaces at its ends.
//
// Transactions can still read and delete such keys.
func (a *API) checkKey(key string) error {
	switch {
	case key == "":
		return errNoKey
	case !a.DisablePathFilter && !wire.PlainName(key):
		return handler.Errorf(http.StatusBadRequest,
			"Invalid key name %.200q: it must not contain control characters (disable_http_unprintable_char_filter)", key)
	case !a.CheckKeys:
		return nil
	}
	path, err := url.PathUnescape(key)
	if err != nil { // the key has a percent sign that begins no escape sequence
		path = key
	}
	hasDotDot := func(path string) bool { return slices.Contains(strings.Split(path, "/"), "..") }
	if strings.TrimSpace(key) != key || hasDotDot(key) || hasDotDot(path) {
		return handler.Errorf(http.StatusBadRequest,
			"Invalid key name %.200q: it must not contain \"..\" between slashes, or begin or end with a space (disable_kv_key_validation)", key)
	}
	return nil
}

func (a *API) kvPut(w http.ResponseWriter, r *handler.Request, key string) error {
	onlyReleases := key != "" && r.Params.Has("release") // releasing a lock creates no key
	if err := a.checkKey(key); err != nil && !onlyReleases {
		return err
	}
	if err := checkExclusive(r.Params, "acquire", "cas", "release"); err != nil {
		return err
	}
	req := &wire.KVSRequest{Datacenter: r.DC(), Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key}, WriteRequest: r.WithToken()}
	var err error
	req.DirEnt.Flags, _, err = r.Params.Number("flags")
	if err != nil {
		return err
	}
	if index, ok, err := r.Params.Number("cas"); err != nil {
		return err
	} else if ok {
		req.Op, req.DirEnt.ModifyIndex = wire.KVCAS, index
	}
	if r.Params.Has("acquire") {
		req.Op, req.DirEnt.Session = wire.KVLock, r.Params.Get("acquire")
	}
	if r.Params.Has("release") {
		req.Op, req.DirEnt.Session = wire.KVUnlock, r.Params.Get("release")
	}
	req.DirEnt.Value, err = r.ReadBody(w)
	if err != nil {
		return err
	}
	return a.kvApply(w, r, req)
}

func (a *API) kvDelete(w http.ResponseWriter, r *handler.Request, key string) error {
	req := &wire.KVSRequest{Datacenter: r.DC(), Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: key}, WriteRequest: r.WithToken()}
	index, cas, err := r.Params.Number("cas")
	switch {
	case r.Params.Flag("recurse"):
		if err := checkExclusive(r.Params, "cas", "recurse"); err != nil {
			return err
		}
		req.Op = wire.KVDeleteTree
	case key == "":
		return errNoKey
	case err != nil:
		return err
	case cas:
		req.Op, req.DirEnt.ModifyIndex = wire.KVDeleteCAS, index
	}
	return a.kvApply(w, r, req)
}

// kvApply sends a write to the servers. For a conditional write, the answer says whether it was applied. For any other write, the
// answer is true.
func (a *API) kvApply(w http.ResponseWriter, r *handler.Request, req *wire.KVSRequest) error {
	var applied bool
	if err := a.Servers.Call(r, wire.MethodKVSApply, req, &applied); err != nil {
		return err
	}
	unconditional := req.Op == wire.KVSet || req.Op == wire.KVDelete || req.Op == wire.KVDeleteTree
	return r.WriteBool(w, applied || unconditional)
}

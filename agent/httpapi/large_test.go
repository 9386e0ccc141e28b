package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"lictor/internal/apijson"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// A list that is encoded while it is sent is the same as any other, and no limit applies to it.
func TestListsThatAreSentInParts(t *testing.T) {
	f := newFake(t, 1)
	value := bytes.Repeat([]byte("abcdefg"), 1<<18)
	const count = 8
	if count*len(value)*4/3 < apijson.LargeList {
		t.Fatal("the list is too small")
	}
	for i := range count {
		f.apply(setKey(fmt.Sprint("large/", i), value))
	}
	_, addr := serve(t, Config{Backend: f, Memory: rpc.NewBudget(16<<20, 16<<20), Data: Data{MaxResponse: 1 << 20}}, false)
	const read, write = `{"KV":{"Verb":"get-tree","Key":"large/"}}`, `{"KV":{"Verb":"delete","Key":"other"}}`
	for _, row := range []struct{ method, path, body, encoding string }{
		{"GET", "/v1/kv/large?recurse", "", "identity"},
		{"GET", "/v1/kv/large?recurse&pretty", "", ""}, // the client asks for gzip
		{"PUT", "/v1/txn", "[" + read + "]", "identity"},
		{"PUT", "/v1/txn", "[" + write + "," + read + "]", ""},
	} {
		req, _ := http.NewRequestWithContext(t.Context(), row.method, "http://"+addr+row.path, strings.NewReader(row.body))
		if row.encoding != "" {
			req.Header.Set("Accept-Encoding", row.encoding)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK || resp.Uncompressed != (row.encoding == "") {
			t.Fatalf("%v: %s, %.200s, %v", row, resp.Status, body, err)
		}
		var entries []*wire.DirEntry
		if row.method == "GET" {
			err = json.Unmarshal(body, &entries)
		} else {
			var txn wire.TxnResponse
			err = json.Unmarshal(body, &txn)
			for _, result := range txn.Results {
				entries = append(entries, result.KV)
			}
		}
		if err != nil || len(entries) != count || !bytes.Equal(entries[count-1].Value, value) {
			t.Errorf("%v: %d entries, %v", row, len(entries), err)
		}
	}
}

// Package reads has the ways to answer a read of the HTTP API with less work than one call to the servers for each request. It
// knows neither HTTP nor the methods of the servers: a Read brings the function that fetches its Answer.
//
//   - Sharer lets identical reads at the same time share one call.
//   - Pacer holds large groups of blocking queries for a moment, so that they can share an answer.
//   - Encoders encodes answers, and limits how many large ones are encoded at the same time.
//
// Package cache keeps answers for later requests. Two reads share an answer only if their requests are equal, including the token.
package reads

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Read describes a read from the servers. The options of Req are set.
type Read struct {
	Name string // names the RPC method, and also the format of the answer if the method has several
	Req  wire.ReadRequest
	// Volatile means that the answer has no index that tells whether it has changed. So it is neither shared nor kept fresh.
	Volatile bool
	// SameForAll means that the answer is the same for all tokens.
	SameForAll bool
	Fetch      FetchFunc
}

// FetchFunc asks the servers, and returns the encoded answer.
type FetchFunc func(context.Context, wire.ReadRequest) (*Answer, error)

// exactForm writes strings byte for byte, follows pointers, and sorts the keys of maps.
var exactForm = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.Canonical = true
	return h
}()

// key returns a string with everything that the answer depends on. That includes the token, because different tokens may see different
// data. clearIgnored clears the options that are not to be part of the key.
func (rd Read) key(clearIgnored func(*wire.QueryOptions)) (string, error) {
	o := rd.Req.Options()
	saved := *o
	defer func() { *o = saved }()
	clearIgnored(o)
	b, err := json.Marshal(rd.Req)
	if hasReplacementCharacter(b) { // two different requests could get this key
		err = codec.NewEncoderBytes(&b, exactForm).Encode(rd.Req)
	}
	// JSON omits KnownRights, and From, the client's address.
	return rd.Name + " " + strconv.FormatUint(o.KnownRights, 16) + " " + o.From + " " + string(b), err
}

// hasReplacementCharacter reports whether a JSON text has U+FFFD, which encoding/json writes for every byte that is not UTF-8. With
// GOEXPERIMENT=nojsonv2, it writes the character as an escape.
func hasReplacementCharacter(text []byte) bool {
	return bytes.Contains(text, []byte("\ufffd")) || bytes.Contains(text, []byte(`\ufffd`))
}

// clearFreshnessOptions clears the options that are not part of a cache key.
func clearFreshnessOptions(o *wire.QueryOptions) {
	o.MinQueryIndex, o.MaxQueryTime, o.KnownRights = 0, 0, 0
	o.MaxAge, o.MustRevalidate, o.StaleIfError = 0, false, 0
	o.UseCache, o.AllowStale, o.MaxStaleDuration = false, false, 0
	o.From = ""
}

// CacheKey returns a string that is equal for all reads that may share a stored answer.
func (rd Read) CacheKey() (string, error) { return rd.key(clearFreshnessOptions) }

// WaitUntil shortens the wait time of a blocking query, so that it ends at deadline.
func WaitUntil(o *wire.QueryOptions, deadline time.Time) {
	if o.MinQueryIndex > 0 {
		o.MaxQueryTime = max(time.Until(deadline), time.Millisecond)
	}
}

// WithJitter adds up to a sixteenth to a wait, as the servers do, so that callers do not all come back at once.
func WithJitter(wait time.Duration) time.Duration { return sleep.Jitter(wait, 1, 1+1.0/16) }

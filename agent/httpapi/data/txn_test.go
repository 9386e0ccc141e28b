package data

import (
	"bytes"
	"encoding/json"
	"math/rand"
	"testing"
	"testing/quick"

	"lictor/rpc/wire"
)

func TestMetaAsMarshalled(t *testing.T) {
	err := quick.Check(func(m wire.QueryMeta) bool {
		want, err := json.Marshal(m)
		got := append(appendMeta(nil, &m), '}')
		got[0] = '{'
		return err == nil && bytes.Equal(got, want)
	}, &quick.Config{Rand: rand.New(rand.NewSource(1))})
	if err != nil {
		t.Error(err)
	}
}

package fsm

import (
	"io"
	"strings"

	"lictor/agent/server/state"
	"lictor/plural"
	"lictor/rpc/wire"
)

// Record is one record of a snapshot, as Inspect sees it.
type Record struct {
	Type string // "Nodes", "KVs", ...
	Size int    // bytes in the snapshot, with its type
	Key  string // only for entries of the key-value store

	value any
}

// Inspect reads a snapshot without restoring it, and calls see for each record. It returns
// the error of see, or an error if the snapshot is damaged.
func Inspect(src io.Reader, see func(Record) error) error {
	_, err := readRecords(src, func(r record) error {
		shown := Record{Type: r.name, Size: r.size, value: r.value}
		if r.name == "KVs" {
			shown.Key = r.value.(*wire.DirEntry).Key
		}
		return see(shown)
	})
	return err
}

// Data returns the content of the record as a value that can be written as JSON, without secrets.
func (r Record) Data() any {
	switch v := r.value.(type) {
	case *wire.PreparedQuery:
		return v.WithoutSecret()
	case *wire.ACLToken:
		t := *v
		t.SecretID = wire.HiddenToken
		return &t
	case *wire.ACLAuthMethod:
		return v.WithoutSecrets()
	case *state.Metadata:
		m := *v
		if m.Key == state.ManagementToken || strings.HasPrefix(m.Key, state.LictorPrefix+"join-token/") {
			m.Value = wire.HiddenToken
		}
		return &m
	case *object:
		return wire.HideSecrets(*v)
	case *[]byte:
		return plural.Count(len(*v), "byte")
	}
	return r.value
}

package fsm

import (
	"io"
	"strings"

	"lictor/agent/server/state"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// Inspect reads a snapshot without restoring it, and calls visit for each record. It returns the error of visit, or an
// error if the snapshot is damaged. The header is not reported as a record: its size is added to the first record.
func Inspect(src io.Reader, visit func(Record) error) error {
	headerSize := 0
	err := readRecords(src, func(r Record) error {
		if index, ok := r.value.(*namedIndex); ok && index.Key == "" { // readRecords passes the header in this form
			headerSize = r.Size
			return nil
		}
		if registration, ok := r.value.(*wire.RegisterRequest); ok {
			restoreMetaKeys(registration.Service)
		}
		r.Size += headerSize
		headerSize = 0
		return visit(r)
	})
	return err
}

// Key returns the key of a record of the type "KVS", and "" for other records.
func (r Record) Key() string {
	if r.Type != "KVS" {
		return ""
	}
	return r.value.(*wire.DirEntry).Key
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
		return redact.AuthMethod(v)
	case *state.Metadata:
		m := *v
		if m.Key == state.ManagementToken || strings.HasPrefix(m.Key, state.LictorPrefix+"join-token/") {
			m.Value = wire.HiddenToken
		}
		return &m
	case *object:
		return redact.Fields(*v)
	case *[]byte:
		return plural.Count(len(*v), "byte")
	}
	return r.value
}

// Package logreader reads the Raft log and the snapshots of a server as strictly as it can, and says what Consul would
// not have written. It is written from observed data alone and shares no code with the program, so that it finds what
// the program's own reader, which has the same mistakes as its writer, does not.
//
// A server of Consul forgives much: it skips an unknown field, and takes a missing one as zero. What it does not
// forgive ends its process, again at each start. This package forgives nothing of both kinds, except the ID of a write.
package logreader

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// Reader says what is accepted besides the exact form that Consul 1.21 writes.
type Reader struct {
	// Sparse accepts that fields are left out. Consul writes all, but takes a missing one as zero, which it must be allowed
	// to be.
	Sparse bool
	// Old accepts data of a Consul before 1.11 too: it is sparse, and has fields that later releases do not have.
	Old bool
	// Before accepts snapshots in format 1, which the first build of Lictor has stored, and a log that begins in it. Once the
	// log goes on in that of Consul, it has to stay so.
	Before bool
}

func (r Reader) decoder(b []byte) *decoder {
	return &decoder{b: b, sparse: r.Sparse || r.Old, old: r.Old}
}

// format is the name of a type, and what reads its body.
type format struct {
	name string
	read func(*decoder) (any, error)
}

// Entry checks the data of an entry of type LogCommand. If it came in pieces, they have to be joined before.
func (r Reader) Entry(data []byte) error {
	_, err := r.entry(data)
	return err
}

func (r Reader) entry(data []byte) (any, error) {
	if len(data) == 0 {
		return nil, errors.New("an empty command")
	}
	f, ok := commands[data[0]]
	if !ok {
		return nil, fmt.Errorf("unknown type of entry %d", data[0])
	}
	d := r.decoder(data[1:])
	v, err := f.read(d)
	hasID := isWriteID(d.b)
	if hasID {
		d.b = nil
	}
	if err = d.end(err); err == nil {
		err = checkEntry(v, hasID)
	}
	return v, each(f.name, err)
}

// isWriteID reports whether the bytes after a body are the ID of a write (see docs/development/formats.md). Consul ignores them.
func isWriteID(rest []byte) bool { return len(rest) == 34 && bytes.HasPrefix(rest, []byte{0xc1, 0x57}) }

func checkEntry(v any, hasID bool) error {
	switch v := v.(type) {
	case *metadataRequest:
		return checkMetadata(v.Entry)
	case *tombstoneRequest:
		if v.ReapIndex == 0 && !hasID { // with an ID, such an entry only records that ID
			return errors.New("ReapIndex: is empty")
		}
	case *txnRequest:
		for i, op := range v.Ops {
			if n := count(op.KV != nil, op.Node != nil, op.Service != nil, op.Check != nil, op.Session != nil, op.Intention != nil); n != 1 {
				return fmt.Errorf("Ops[%d]: %d operations in one", i, n)
			}
		}
	}
	return nil
}

func count(are ...bool) (n int) {
	for _, is := range are {
		if is {
			n++
		}
	}
	return n
}

// metadataKeys are the keys of system metadata that Consul uses.
var metadataKeys = []string{"intention-format", "virtual-ips", "virtual-ips-term-gateway", "server-management-token"}

// checkMetadata checks a key and its value. What only this program knows is JSON under keys of its own: servers of
// Consul keep it unread.
func checkMetadata(m metadata) error {
	if strings.HasPrefix(m.Key, "lictor/") {
		if m.Value != "" && !json.Valid([]byte(m.Value)) {
			return fmt.Errorf("Entry.Value: no JSON under the key %s", m.Key)
		}
		return nil
	}
	if !slices.Contains(metadataKeys, m.Key) {
		return fmt.Errorf("Entry.Key: unknown key %q", m.Key)
	}
	return nil
}

// msgpack reads a value of type T.
func msgpack[T any](d *decoder) (any, error) {
	v := new(T)
	return v, d.read(v)
}

// protobuf reads a message with the fields 1 to last.
func protobuf(last protowire.Number) func(*decoder) (any, error) {
	return func(d *decoder) (any, error) {
		for len(d.b) > 0 {
			number, _, n := protowire.ConsumeField(d.b)
			if n < 0 {
				return nil, d.errorf("no protobuf: %w", protowire.ParseError(n))
			}
			if number > last {
				return nil, d.errorf("unknown field %d", number)
			}
			d.b = d.b[n:]
		}
		return nil, nil
	}
}

// protobufRecord reads a string that holds a message.
func protobufRecord(d *decoder) (any, error) {
	return d.nested(func(in *decoder) error {
		_, err := protobuf(protowire.MaxValidNumber)(in)
		return err
	})
}

func configEntryCommand(d *decoder) (any, error) {
	return configEntry(d, "upsert", "upsert-cas", "upsert-with-status-cas", "delete", "delete-cas")
}

func configEntryRecord(d *decoder) (any, error) { return configEntry(d, "") }

// configEntry reads a string that holds the kind of the entry and then the request.
func configEntry(d *decoder, ops ...string) (any, error) {
	return d.nested(func(in *decoder) error {
		var kind string
		if err := in.read(&kind); err != nil {
			return err
		}
		in.path = append(in.path, kind)
		var r configRequest
		if kind == "proxy-defaults" { // its Entry is a string again
			var outer proxyDefaults
			if err := in.read(&outer); err != nil {
				return err
			}
			entry := &decoder{b: outer.Entry, sparse: in.sparse, old: in.old, path: append(in.path, ".Entry")}
			in.found = append(in.found, entry.end(entry.read(new(proxyDefaultsEntry))))
			r.Op = outer.Op
		} else {
			if err := in.read(&r); err != nil {
				return err
			}
			for _, name := range []string{"Name", "Meta", "Hash", "CreateIndex", "ModifyIndex"} {
				if _, ok := r.Entry[name]; !ok && !in.sparse {
					in.wrong("Entry.%s: is missing", name)
				}
			}
		}
		if !slices.Contains(ops, r.Op) {
			in.wrong("Op: %q is none of %q", r.Op, ops)
		}
		return nil
	})
}

// Snapshot checks the file state.bin of a snapshot.
func (r Reader) Snapshot(state io.Reader) error {
	b, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	if r.Before && isBefore(b) {
		return nil
	}
	_, err = r.snapshot(b)
	return err
}

// isBefore reports whether a state is in format 1, which the first build of Lictor has stored.
func isBefore(state []byte) bool {
	return bytes.Contains(state[:min(len(state), 32)], []byte("lictor-state"))
}

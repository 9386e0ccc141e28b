package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"lictor/rpc/wire"
)

// A write with an ID may be sent any number of times, and happens once. Each sending makes a "copy" of the write. The ID travels in the
// context within a process, and in the request header between processes. route.Writer makes IDs.

// withIDSuffix follows the name of the method in a request with an ID. A server that does not know IDs therefore refuses the request.
// With the plain name, it would drop the ID and run the write, and no other server could recognize that copy.
const withIDSuffix = "+ID"

// WriteID identifies a write. It belongs to the goroutine that makes or answers the call.
type WriteID struct {
	// Key finds the write in the log and in the memory of the servers.
	Key [16]byte
	// Secret is never stored. Only a caller that knows it gets the result of the write.
	Secret [16]byte
	// After is an index that the log of Datacenter had reached before the first copy was sent. A server that remembers all writes after
	// this index knows whether this one has happened, however long a copy has been under way. That needs no clock.
	After      uint64
	Datacenter string
	// InDoubt means that an earlier copy has had no answer. That copy may have run, or may still arrive.
	InDoubt bool
	// Committed is the commit index of the leader that has last answered a copy, or 0. It is the After of later writes.
	Committed uint64
}

// writeIDKey has the name of the method, so that other calls with the same context, such as the lookup of a token, have no ID.
type writeIDKey struct{ method string }

// WithWriteID returns a context in which calls of method are copies of one write.
func WithWriteID(ctx context.Context, method string, id *WriteID) context.Context {
	return context.WithValue(ctx, writeIDKey{method}, id)
}

// WriteIDOf returns the ID of a call of method, or nil.
func WriteIDOf(ctx context.Context, method string) *WriteID {
	if !wire.Methods[method].TakesWriteID {
		return nil
	}
	id, _ := ctx.Value(writeIDKey{method}).(*WriteID)
	return id
}

// The offsets in an encoded WriteID, which begins with Key.
const (
	secretAt     = 16
	afterAt      = 32
	inDoubtAt    = 40
	datacenterAt = 41
)

// EncodeWriteID returns the name of the method and the ID as they stand in the header of a request. id may be nil.
func EncodeWriteID(method string, id *WriteID) (serviceMethod string, encoded []byte) {
	if id == nil {
		return method, nil
	}
	b := make([]byte, datacenterAt, datacenterAt+len(id.Datacenter))
	copy(b, id.Key[:])
	copy(b[secretAt:], id.Secret[:])
	binary.BigEndian.PutUint64(b[afterAt:], id.After)
	if id.InDoubt {
		b[inDoubtAt] = 1
	}
	return method + withIDSuffix, append(b, id.Datacenter...)
}

// DecodeWriteID is the inverse of EncodeWriteID. If the ID cannot be used, the method keeps its suffix, and is therefore unknown.
func DecodeWriteID(serviceMethod string, b []byte) (method string, id *WriteID) {
	method, hasID := strings.CutSuffix(serviceMethod, withIDSuffix)
	if !hasID || !wire.Methods[method].TakesWriteID || len(b) < datacenterAt {
		return serviceMethod, nil
	}
	return method, &WriteID{
		Key: [16]byte(b), Secret: [16]byte(b[secretAt:]), After: binary.BigEndian.Uint64(b[afterAt:]),
		InDoubt: b[inDoubtAt] != 0, Datacenter: string(b[datacenterAt:]),
	}
}

// The offsets in the status of a write, which begins with Committed.
const (
	statusInDoubtAt = 8
	statusBytes     = 9
)

// Status returns what a response tells the sender of a copy. id may be nil.
func (id *WriteID) Status() []byte {
	if id == nil {
		return nil
	}
	b := make([]byte, statusBytes)
	binary.BigEndian.PutUint64(b, id.Committed)
	if id.InDoubt {
		b[statusInDoubtAt] = 1
	}
	return b
}

// NoteStatus is the inverse of Status. The server has begun with the caller's InDoubt, so its value replaces that. A response
// without a status changes nothing. id may be nil.
func (id *WriteID) NoteStatus(b []byte) {
	if id != nil && len(b) >= statusBytes {
		id.Committed, id.InDoubt = binary.BigEndian.Uint64(b), b[statusInDoubtAt] != 0
	}
}

// NoteAttempt records how the sending of a copy has ended. id may be nil.
func (id *WriteID) NoteAttempt(err error) {
	if id == nil || err == nil || NotSent(err) {
		return
	}
	if !IsRemote(err) || errors.Is(err, wire.ErrOutcomeUnknown) || LeaderLost(err) {
		id.InDoubt = true
	}
}

// Serve runs the handler of method for a copy that has arrived. If the write gets into doubt on this server, the error tells the caller so.
func (id *WriteID) Serve(ctx context.Context, method string, handle func(context.Context) error) error {
	callerIsInDoubt := id.InDoubt
	err := handle(WithWriteID(ctx, method, id))
	switch {
	case err == nil, !id.InDoubt:
		return err
	case Lost(err), ctx.Err() != nil:
		return errMayBeWritten // the caller may find the result through another server
	case callerIsInDoubt && !NotSent(err):
		return err
	}
	return InDoubtError(err)
}

// notRun has the errors, besides the retryable ones, from which callers conclude that a write has not run.
var notRun = []wire.Error{
	wire.ErrWriteIDRefused, wire.ErrNoMethod, wire.ErrNoService, wire.ErrUnknownCaller, wire.ErrLeaderBusy, wire.ErrRateLimited,
	wire.ErrNoServers, wire.ErrNoPath, wire.ErrRemoteDCUnreachable,
}

// InDoubtError returns the error of a write that is in doubt, given the error of its last copy, which says nothing about the others.
func InDoubtError(err error) error {
	switch {
	case NotSent(err), Retryable(err), isAnyOf(err, notRun):
		return errMayBeWritten
	case errors.Is(err, wire.ErrOutcomeUnknown):
		return err
	}
	return fmt.Errorf("%w: %w", err, wire.ErrOutcomeUnknown)
}

// Package subscribe is the protocol with which client agents follow the instances of a service. It is gRPC on the server port,
// on connections whose first byte is 8. The client sends one request, and the server answers with a stream of events. Consul's
// agents speak the same protocol.
//
// A request names a topic and a service. The server first sends a snapshot: one event for each instance, and then
// EndOfSnapshot. After that it sends each change, in the order of the Raft indexes. A client may ask to continue from an
// index. If the server cannot do that, it sends NewSnapshotToFollow and a new snapshot. If the server's state is replaced, the
// stream ends with the status Aborted. The client then discards its state and subscribes again.
//
// gRPC is HTTP/2 with a header of five bytes before each message and a status in the trailers. This protocol has only one
// method, so the package needs only net/http.
//
// The messages are not generated from a .proto file. messages.go has one line for each field, for both directions. With
// generated types, each instance would have to be converted in both directions, and encoding it would take more than twice the
// CPU time. Generated code also decodes a message of 8 MiB with empty elements into 4 GiB of memory (see fields.go).
package subscribe

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"lictor/rpc/wire"
)

// Method is the HTTP path of the protocol's only method.
const Method = "/subscribe.StateChangeSubscription/Subscribe"

// ContentType is the content type of requests and responses.
const ContentType = "application/grpc"

// ContactHeader is a request header, with any value. If it is present, the server ends the stream when it loses contact with
// the leader. Otherwise the stream goes on and may be stale.
const ContactHeader = "Lictor-Leader-Contact"

// Topics that Lictor's servers serve.
const (
	ServiceHealth        = 1
	ServiceHealthConnect = 2 // only instances that take part in the service mesh
)

// MaxRequest limits the messages of clients, and MaxMessage those of servers, in bytes. Consul's clients also accept messages
// of up to MaxMessage. MaxRequest is small because a server keeps the request while the stream is open.
const (
	MaxRequest = 4 << 10
	MaxMessage = 8 << 20
)

// Request is the message that a client sends. Token is a secret and is never logged.
type Request struct {
	Topic      uint64
	Key        string // name of the service
	Peer       string // cluster peer that exports the service
	Token      string
	Index      uint64 // the client knows the state at this index; 0 if it knows nothing
	Datacenter string // "" means the server's datacenter
}

// Event is a message that a server sends. One of EndOfSnapshot, NewSnapshotToFollow, Batch and Health is set. If none is, the
// event is of a kind that this version does not know.
type Event struct {
	Index               uint64
	EndOfSnapshot       bool
	NewSnapshotToFollow bool
	Batch               []Event // one change of several instances
	Health              *InstanceChange
	// Rights and RestoredAt come with EndOfSnapshot, and only from servers of Lictor. Rights is a hash of the caller's rights.
	// RestoredAt is the server's highest index just before a Raft snapshot last replaced its state. See wire.QueryMeta.
	Rights, RestoredAt uint64
}

// InstanceChange is the new state of an instance, or says that the instance is gone. In the
// second case only the node name, the service name and the service ID are set.
type InstanceChange struct {
	Gone     bool
	Instance wire.CheckServiceNode
}

// Compare orders instances as servers list them: by node name and then by service ID, both ignoring case.
//
// Service IDs that differ only in case are not equal. If an ID changes its case, a stream reports the old spelling as gone,
// and that event must not remove the instance with the new spelling.
func Compare(a, b *wire.CheckServiceNode) int {
	return cmp.Or(
		strings.Compare(wire.Fold(a.Node.Node), wire.Fold(b.Node.Node)),
		strings.Compare(wire.Fold(a.Service.ID), wire.Fold(b.Service.ID)),
		strings.Compare(a.Service.ID, b.Service.ID),
	)
}

// Code is the gRPC status code with which a stream ended.
type Code int

// Status codes that Lictor's servers send.
const (
	OK                Code = 0
	InvalidArgument   Code = 3
	PermissionDenied  Code = 7
	ResourceExhausted Code = 8
	Unknown           Code = 2
	Aborted           Code = 10
	Unimplemented     Code = 12
	Unavailable       Code = 14
)

// StatusError says why a stream ended.
type StatusError struct {
	Code Code
	Text string
}

func (e *StatusError) Error() string { return fmt.Sprintf("%s (gRPC status %d)", e.Text, e.Code) }

// Status returns a *StatusError with a formatted text.
func Status(code Code, format string, args ...any) error {
	return &StatusError{code, fmt.Sprintf(format, args...)}
}

// Names of the trailers that hold the status.
const (
	statusTrailer = "Grpc-Status"
	textTrailer   = "Grpc-Message"
)

// WriteStatus sets the trailers that say why the stream ends. A nil err means OK.
func WriteStatus(h http.Header, err error) {
	status, hasStatus := errors.AsType[*StatusError](err)
	switch {
	case err == nil:
		status = &StatusError{Code: OK}
	case !hasStatus:
		status = &StatusError{Unavailable, err.Error()}
	}
	h.Set(http.TrailerPrefix+statusTrailer, strconv.Itoa(int(status.Code)))
	if status.Text != "" {
		h.Set(http.TrailerPrefix+textTrailer, url.PathEscape(status.Text))
	}
}

// ReadStatus returns the status in h as an error, or nil if it is OK or missing. h is the
// trailer of a stream that has ended, or the header of a response without a stream.
func ReadStatus(h http.Header) error {
	code, err := strconv.Atoi(h.Get(statusTrailer))
	if err != nil || Code(code) == OK {
		return nil
	}
	text, err := url.PathUnescape(h.Get(textTrailer))
	if err != nil {
		text = h.Get(textTrailer)
	}
	return &StatusError{Code(code), text}
}

// frameHeader is the length of the header before each message. It holds one byte that says
// whether the message is compressed, and four bytes with the message's length.
const frameHeader = 5

// ReadMessage reads one message of at most limit bytes. It allocates memory for the bytes
// that have arrived, not for the length that the peer announced.
func ReadMessage(r io.Reader, limit int) ([]byte, error) {
	var header [frameHeader]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err
	}
	size := int64(binary.BigEndian.Uint32(header[1:]))
	switch {
	case header[0] != 0:
		return nil, Status(Unimplemented, "compressed messages are not supported")
	case size > int64(limit):
		return nil, Status(ResourceExhausted, "a message of %d bytes is over the limit of %d", size, limit)
	}
	b, err := io.ReadAll(io.LimitReader(r, size))
	if err == nil && int64(len(b)) < size {
		err = io.ErrUnexpectedEOF
	}
	return b, err
}

// Frame returns the message with its frame header.
func Frame(message []byte) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 1, frameHeader+len(message)), uint32(len(message)))
	return append(b, message...)
}

// AppendRequest appends r to b, with its frame header.
func AppendRequest(b []byte, r *Request) []byte { return appendFrame(b, r, requestFields) }

// AppendEvent appends e to b, with its frame header.
func AppendEvent(b []byte, e *Event) []byte { return appendFrame(b, e, eventFields) }

func appendFrame[T any](b []byte, v *T, visit func(*fields, *T)) []byte {
	start := len(b)
	f := fields{out: append(b, make([]byte, frameHeader)...)}
	visit(&f, v)
	binary.BigEndian.PutUint32(f.out[start+1:], uint32(len(f.out)-start-frameHeader))
	return f.out
}

// DecodeRequest decodes a request without its frame header.
func DecodeRequest(b []byte) (*Request, error) {
	r := &Request{}
	return r, decode(b, r, requestFields)
}

// DecodeEvent decodes an event without its frame header.
func DecodeEvent(b []byte) (*Event, error) {
	e := &Event{}
	return e, decode(b, e, eventFields)
}

// Package userevents handles the events that users send to all members (lictor event). It encodes them for gossip, matches their
// filters, and keeps the last events that an agent has received.
package userevents

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"uuid"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/internal/limit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// maxEvents is how many user events an agent keeps.
const maxEvents = 256

// version is the format version of the events that this agent sends.
const version = 1

// Ring holds the last user events that this agent has received. Its methods may be
// called from any goroutine.
type Ring struct {
	mu      sync.Mutex // guards the fields below
	ring    []wire.UserEvent
	changed sleep.Signal // raised when an event arrives
}

// NewRing returns an empty Ring.
func NewRing() *Ring { return &Ring{} }

// Add adds an event, and drops the oldest if there are too many.
func (e *Ring) Add(ev wire.UserEvent) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.ring) == maxEvents {
		e.ring = append(e.ring[:0], e.ring[1:]...)
	}
	e.ring = append(e.ring, ev)
	e.changed.Raise()
}

// List returns a copy, oldest first.
func (e *Ring) List() []wire.UserEvent {
	e.mu.Lock()
	defer e.mu.Unlock()
	return append([]wire.UserEvent(nil), e.ring...)
}

// Changed returns a channel that is closed when the next event arrives.
func (e *Ring) Changed() <-chan struct{} { return e.changed.Next() }

// maxDepth is the maximum nesting of an encoded event. A valid event is flat.
const maxDepth = 4

// maxPreallocated is the most elements that the decoder allocates in advance for a list or a map. The length in a message comes
// from another agent, and may be false.
const maxPreallocated = 16

func eventHandle() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{WriteExt: true}
	h.RawToString = true
	h.MaxDepth = maxDepth
	h.MaxInitLen = maxPreallocated
	return h
}

// maxSize is the limit for the name, the payload and the filters of an event together, in bytes.
const maxSize = 512

// sizeOf returns the size of the fields of an event that maxSize limits.
func sizeOf(ev *wire.UserEvent) int {
	return len(ev.Name) + len(ev.Payload) + len(ev.NodeFilter) + len(ev.ServiceFilter) + len(ev.TagFilter)
}

// checkSize returns an error if size exceeds maxSize. The error says "configured limit", but no setting changes the limit.
func checkSize(size int) error {
	if size <= maxSize {
		return nil
	}
	return limit.UserEvent.Errorf("user event exceeds configured limit of %d bytes before encoding: it has %d with its name and filters; "+
		"store the data as a key, and send its name", maxSize, size)
}

// CheckEncoded returns an error if an event that another program has encoded exceeds maxSize.
//
// If payload decodes to an event with this name, CheckEncoded measures the same fields as Encode, so that it accepts every result
// of Encode. It does not measure the ID, unknown fields, or bytes after the event: only the gossip pool's limit for a whole
// message applies to them. For any other payload, it measures the name and all bytes of the payload.
func CheckEncoded(name string, payload []byte) error {
	ev, err := Decode(payload)
	if err != nil || ev.Name != name {
		return checkSize(len(name) + len(payload))
	}
	return checkSize(sizeOf(&ev))
}

// Encode sets the ID and the version of an event, and encodes it. It returns an error if the event has no name or is too large,
// or if a filter is invalid or too costly.
func Encode(ev *wire.UserEvent) ([]byte, error) {
	if ev.Name == "" {
		return nil, errors.New("missing event name")
	}
	if ev.TagFilter != "" && ev.ServiceFilter == "" {
		return nil, errors.New("Cannot provide tag filter without service filter")
	}
	if err := checkSize(sizeOf(ev)); err != nil {
		return nil, fmt.Errorf("error broadcasting event: %w", err)
	}
	if err := parselimit.Regexps(ev.NodeFilter, ev.ServiceFilter, ev.TagFilter); err != nil {
		return nil, fmt.Errorf("Invalid filter: %w", err)
	}
	for _, f := range []struct{ name, expr string }{
		{"node", ev.NodeFilter}, {"service", ev.ServiceFilter}, {"tag", ev.TagFilter},
	} {
		if _, err := regexp.Compile(f.expr); err != nil {
			return nil, errors.New("Invalid " + f.name + " filter: " + err.Error())
		}
	}
	ev.ID, ev.Version = uuid.NewV4().String(), version
	var b []byte
	err := codec.NewEncoderBytes(&b, eventHandle()).Encode(ev)
	return b, err
}

// Decode decodes an event from another agent.
func Decode(b []byte) (wire.UserEvent, error) {
	var ev wire.UserEvent
	// Only a msgpack map can be an event. A bare value would decode without an error.
	if len(b) == 0 || !beginsMap(b[0]) {
		return ev, errors.New("the payload is not a map")
	}
	err := codec.NewDecoderBytes(b, eventHandle()).Decode(&ev)
	return ev, err
}

// beginsMap reports whether a msgpack value with this first byte is a map: fixmap, map 16 or map 32.
func beginsMap(first byte) bool { return first&0xf0 == 0x80 || first == 0xde || first == 0xdf }

// IsFor returns whether an event is meant for a node with this name and these services.
// The node filter must match the name. If there is a service filter, one service must
// match it by ID or name and, if there is a tag filter, have a matching tag. A filter that
// is not a regular expression, or is too costly, matches nothing.
func IsFor(ev wire.UserEvent, node string, services map[string]*wire.NodeService) bool {
	if parselimit.Regexps(ev.NodeFilter, ev.ServiceFilter, ev.TagFilter) != nil {
		return false
	}
	if !matcher(ev.NodeFilter)(node) {
		return false
	}
	if ev.ServiceFilter == "" {
		return true
	}
	serviceMatches, tagMatches := matcher(ev.ServiceFilter), matcher(ev.TagFilter)
	for _, s := range services {
		if !serviceMatches(s.ID) && !serviceMatches(s.Service) {
			continue
		}
		if ev.TagFilter == "" || slices.ContainsFunc(s.Tags, tagMatches) {
			return true
		}
	}
	return false
}

// matcher returns a function that reports whether a text matches a filter of an event. The filter comes from
// another agent and may be invalid.
func matcher(filter string) func(string) bool {
	re, err := regexp.Compile(filter)
	return func(text string) bool { return err == nil && re.MatchString(text) }
}

// Package userevents has the events that users send to all members (lictor event): their bytes in gossip, for which nodes they
// are meant, and the last ones that an agent has received.
package userevents

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/go-uuid"

	"lictor/rpc/wire"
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
	changed chan struct{} // closed and replaced when an event arrives
}

// NewRing returns an empty Ring.
func NewRing() *Ring { return &Ring{changed: make(chan struct{})} }

// Add adds an event, and drops the oldest if there are too many.
func (e *Ring) Add(ev wire.UserEvent) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.ring) == maxEvents {
		e.ring = append(e.ring[:0], e.ring[1:]...)
	}
	e.ring = append(e.ring, ev)
	close(e.changed)
	e.changed = make(chan struct{})
}

// List returns a copy, oldest first.
func (e *Ring) List() []wire.UserEvent {
	e.mu.Lock()
	defer e.mu.Unlock()
	return append([]wire.UserEvent(nil), e.ring...)
}

// Changed returns a channel that is closed when the next event arrives.
func (e *Ring) Changed() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.changed
}

// maxDepth is the maximum nesting of an encoded event. A valid one is flat.
const maxDepth = 4

func eventHandle() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{WriteExt: true}
	h.RawToString = true
	h.MaxDepth = maxDepth
	h.MaxInitLen = 16
	return h
}

// maxSize is the limit for the name, the payload and the filters of an event together, in bytes.
const maxSize = 512

// Encode gives an event an ID and encodes it. It returns an error if one of the
// event's filters is not a regular expression.
func Encode(ev *wire.UserEvent) ([]byte, error) {
	if ev.Name == "" {
		return nil, errors.New("missing event name")
	}
	if ev.TagFilter != "" && ev.ServiceFilter == "" {
		return nil, errors.New("Cannot provide tag filter without service filter")
	}
	if size := len(ev.Name) + len(ev.Payload) + len(ev.NodeFilter) + len(ev.ServiceFilter) + len(ev.TagFilter); size > maxSize {
		return nil, fmt.Errorf("error broadcasting event: user event exceeds configured limit of %d bytes before encoding: it has %d with its name and filters; store the data as a key, and send its name", maxSize, size)
	}
	for _, f := range []struct{ name, expr string }{
		{"node", ev.NodeFilter}, {"service", ev.ServiceFilter}, {"tag", ev.TagFilter},
	} {
		if _, err := regexp.Compile(f.expr); err != nil {
			return nil, errors.New("Invalid " + f.name + " filter: " + err.Error())
		}
	}
	id, err := uuid.GenerateUUID()
	if err != nil {
		return nil, err
	}
	ev.ID, ev.Version = id, version
	var b []byte
	err = codec.NewEncoderBytes(&b, eventHandle()).Encode(ev)
	return b, err
}

// Decode decodes an event from another agent.
func Decode(b []byte) (wire.UserEvent, error) {
	var ev wire.UserEvent
	// Only a msgpack map can be an event. A bare value would decode without an error.
	if len(b) == 0 || b[0]&0xf0 != 0x80 && b[0] != 0xde && b[0] != 0xdf {
		return ev, errors.New("the payload is not a map")
	}
	err := codec.NewDecoderBytes(b, eventHandle()).Decode(&ev)
	return ev, err
}

// IsFor returns whether an event is meant for a node with this name and these services.
// The node filter must match the name. If there is a service filter, one service must
// match it and, if there is a tag filter, have a matching tag. A filter that is not a
// regular expression matches nothing.
func IsFor(ev wire.UserEvent, node string, services map[string]*wire.NodeService) bool {
	if ev.NodeFilter != "" && !matches(ev.NodeFilter, node) {
		return false
	}
	if ev.ServiceFilter == "" {
		return true
	}
	for _, s := range services {
		if !matches(ev.ServiceFilter, s.Service) {
			continue
		}
		if ev.TagFilter == "" || slices.ContainsFunc(s.Tags, func(tag string) bool { return matches(ev.TagFilter, tag) }) {
			return true
		}
	}
	return false
}

// matches returns whether text matches a filter of an event. The filter comes from
// another agent and may be invalid.
func matches(filter, text string) bool {
	re, err := regexp.Compile(filter)
	return err == nil && re.MatchString(text)
}

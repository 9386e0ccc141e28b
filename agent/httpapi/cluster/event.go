package cluster

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// EventFire serves PUT /v1/event/fire/NAME.
func (a *API) EventFire(w http.ResponseWriter, r *handler.Request) error {
	n := r.Name()
	if err := r.Require(acl.Event, n, acl.Write); err != nil {
		return err
	}
	payload, err := r.ReadBody(w)
	if err != nil {
		return err
	}
	ev := &wire.UserEvent{Name: n, NodeFilter: r.Params.Get("node"), ServiceFilter: r.Params.Get("service"), TagFilter: r.Params.Get("tag")}
	if len(payload) > 0 {
		ev.Payload = payload
	}
	if err := a.Agent.FireEvent(r.Context(), r.DC(), r.Token(), ev); err != nil {
		return handler.RPCError(err)
	}
	return r.WriteJSON(w, ev)
}

// EventList answers with the recent user events. With ?index, it waits while the list has that index. The index is a hash and does not
// grow (see eventIndex), so any other value counts as a change.
func (a *API) EventList(w http.ResponseWriter, r *handler.Request) error {
	index, wait, err := r.BlockingParams()
	if err != nil {
		return err
	}
	timeout := time.After(wait)
	for {
		changed := a.Agent.EventsChanged()
		c, err := r.Caller() // the token may have lost rights during the wait
		if err != nil {
			return err
		}
		list, someHidden := filterEvents(a.Agent.Events(), r.Params.Get("name"), c)
		current := eventIndex(list)
		if index > 0 && current == index {
			select {
			case <-changed:
				continue
			case <-timeout:
			case <-r.Context().Done(): // the agent stops, or the client has disconnected
			}
		}
		// With ?name, the header about filtered results would tell the caller that a hidden event of that name exists.
		handler.MarkFiltered(w, someHidden && !r.Params.Has("name"), c, acl.Event)
		w.Header().Set("X-Consul-Index", strconv.FormatUint(current, 10))
		return r.EncodeAndWrite(w, apijson.List(list, appendEvent))
	}
}

// appendEvent appends an event as encoding/json would.
func appendEvent(b []byte, e wire.UserEvent) []byte {
	b = apijson.AppendField(b, `{"ID":`, e.ID)
	b = apijson.AppendField(b, `,"Name":`, e.Name)
	if e.Payload == nil {
		b = append(b, `,"Payload":null`...)
	} else {
		b = append(base64.StdEncoding.AppendEncode(append(b, `,"Payload":"`...), e.Payload), '"')
	}
	b = apijson.AppendField(b, `,"NodeFilter":`, e.NodeFilter)
	b = apijson.AppendField(b, `,"ServiceFilter":`, e.ServiceFilter)
	b = apijson.AppendField(b, `,"TagFilter":`, e.TagFilter)
	b = apijson.AppendInt(b, `,"Version":`, e.Version)
	return append(apijson.AppendUint(b, `,"LTime":`, e.LTime), '}')
}

// filterEvents returns the events with a name, or all if the name is "". It leaves out those
// that the caller may not read; someHidden is then true.
func filterEvents(events []wire.UserEvent, name string, c *acl.Caller) (list []wire.UserEvent, someHidden bool) {
	list = make([]wire.UserEvent, 0, len(events))
	for _, e := range events {
		switch {
		case name != "" && e.Name != name:
		case !c.May(acl.Event, e.Name, acl.Read):
			someHidden = true
		default:
			list = append(list, e)
		}
	}
	return list, someHidden
}

// eventIndex returns the index of a list of events. Clients know it as the XOR of the two
// halves of the last event's ID, or 1 for an empty list.
func eventIndex(list []wire.UserEvent) uint64 {
	if len(list) == 0 {
		return 1
	}
	id, err := hex.DecodeString(strings.ReplaceAll(list[len(list)-1].ID, "-", ""))
	if err != nil || len(id) != 16 {
		return 1
	}
	return max(binary.BigEndian.Uint64(id[:8])^binary.BigEndian.Uint64(id[8:]), 1)
}

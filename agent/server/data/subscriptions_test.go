package data

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/internal/limit/connlimit"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// The streams of one connection may use the room that the agent has for blocking queries.
func TestStreamsAreBounded(t *testing.T) {
	const room = 9000
	s := NewSubscriptions(New(Config{Server: call.Server{Log: hclog.NewNullLogger()}}, call.New(call.Config{})))
	defer s.Close()
	conn := &subscriberConn{calls: connlimit.ConnCalls{Calls: connlimit.NewCalls(room * 4 / 3)}}
	for i := range room + 1 {
		if err := conn.calls.Begin(connlimit.Caller); err != nil {
			t.Fatal(err)
		}
		release, err := s.admitStream(conn)
		if (err == nil) != (i < room) {
			t.Errorf("stream %d: %v", i, err)
		}
		if err == nil {
			defer release()
		}
	}
}

// newStreamRequest returns a request on a connection of its own, whose peer may do everything.
func newStreamRequest(s *Subscriptions, method string) *http.Request {
	conn := &subscriberConn{allow: func(string, wire.Access) error { return nil }, calls: connlimit.ConnCalls{Calls: s.calls}}
	return httptest.NewRequestWithContext(context.WithValue(context.Background(), connKey{}, conn), http.MethodPost, method, nil)
}

// A new stream counts as a read for limits.request_limits.
func TestStreamsCountAsReads(t *testing.T) {
	calls := call.New(call.Config{Server: call.Server{Log: hclog.NewNullLogger()}})
	calls.SetLimits(call.RequestLimits{ReadRate: 1e-4, Enforce: true})
	s := NewSubscriptions(New(Config{Server: call.Server{Log: hclog.NewNullLogger()}}, calls))
	defer s.Close()
	r := newStreamRequest(s, subscribe.Method)
	for i, limited := range []bool{false, true} {
		err := s.serve(r, &eventWriter{control: http.NewResponseController(httptest.NewRecorder())})
		var status *subscribe.StatusError
		if got := errors.As(err, &status) && status.Code == subscribe.ResourceExhausted; got != limited {
			t.Errorf("stream %d: %v", i, err)
		}
	}
}

// Consul's servers ask the leader over gRPC to make another server the leader. Their users learn whom to ask.
func TestTransferOfTheLeadershipOverGRPC(t *testing.T) {
	for _, off := range []bool{false, true} {
		s := NewSubscriptions(New(Config{Server: call.Server{Log: hclog.NewNullLogger()}, NoStreaming: off}, call.New(call.Config{})))
		defer s.Close()
		answer := httptest.NewRecorder()
		s.ServeHTTP(answer, newStreamRequest(s, transferMethod))
		var status *subscribe.StatusError
		if err := subscribe.ReadStatus(answer.Result().Trailer); !errors.As(err, &status) || status.Code != subscribe.Unimplemented || !strings.Contains(status.Text, "HTTP API of a Lictor server") {
			t.Errorf("streaming off: %t: %v", off, err)
		}
	}
}

// Streams share the messages with changes, but not if their clients may see different instances. An
// instance that has gone is in the messages for those that could see it, and in no other.
func TestStreamsShareOnlyWhatTheirClientsSee(t *testing.T) {
	on := func(node string) wire.CheckServiceNode {
		return wire.CheckServiceNode{Node: &wire.Node{Node: node}, Service: &wire.NodeService{ID: "web", Service: "web"}}
	}
	open, secret := on("open"), on("secret")
	weak := &call.Asker{Caller: acl.NewCaller("weak", acl.Merge(acl.Deny, []acl.Rule{
		{Resource: acl.Node, Name: "open", Level: acl.Read}, {Resource: acl.Service, Name: "web", Level: acl.Read},
	}))}
	strong := &call.Asker{Caller: acl.Unrestricted()}
	for _, order := range [][]*call.Asker{{weak, strong}, {strong, weak}} {
		before := &revision{index: 1, nodes: []wire.CheckServiceNode{open, secret}}
		after := &revision{index: 2, nodes: []wire.CheckServiceNode{open}}
		for _, a := range order {
			changes := after.seenBy(a, "web").changesSince(before.seenBy(a, "web"))
			if told := bytes.Contains(changes, []byte("secret")); told != (a == strong) {
				t.Errorf("a client that may see everything: %t; it is told about the instance that has gone: %t", a == strong, told)
			}
		}
	}
}

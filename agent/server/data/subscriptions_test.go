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
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// A single client cannot use up all streams.
func TestStreamsAreBounded(t *testing.T) {
	s := NewSubscriptions(New(Config{Server: call.Server{Log: hclog.NewNullLogger()}}, call.New(call.Config{})))
	defer s.Close()
	var leave []func()
	enter := func(from string) bool {
		done, ok := s.admitStream(from, false)
		if ok {
			leave = append(leave, done)
		}
		return ok
	}
	for i := range maxSubscriptions {
		if !enter("10.0.0.1:4711") {
			t.Fatalf("stream %d is refused", i)
		}
	}
	if enter("10.0.0.1:4712") {
		t.Error("there is no bound for one address")
	}
	if done, ok := s.admitStream("10.0.0.1:4712", true); ok {
		done()
	} else {
		t.Error("a server, which forwards the streams of many clients, has the bound of one")
	}
	if !enter("10.0.0.2:4711") {
		t.Error("another address is refused")
	}
	for _, done := range leave {
		done()
	}
	if !enter("10.0.0.1:4711") {
		t.Error("there is no room after all streams have ended")
	}
	leave[len(leave)-1]()
}

// A new stream counts as a read for limits.request_limits.
func TestStreamsCountAsReads(t *testing.T) {
	calls := call.New(call.Config{Server: call.Server{Log: hclog.NewNullLogger()}})
	calls.SetLimits(call.RequestLimits{ReadRate: 1e-4, Enforce: true})
	s := NewSubscriptions(New(Config{Server: call.Server{Log: hclog.NewNullLogger()}}, calls))
	defer s.Close()
	r := httptest.NewRequest(http.MethodPost, subscribe.Method, nil)
	r = r.WithContext(context.WithValue(r.Context(), connKey{}, &subscriberConn{allow: func(string, wire.Access) error { return nil }}))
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
		s.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, transferMethod, nil))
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

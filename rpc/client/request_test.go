package client_test

import (
	"context"
	"testing"

	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Servers of Consul have no path to the datacenter "".
func TestRequestsNameTheirDatacenter(t *testing.T) {
	heard := func(_ context.Context, c *rpcserver.Call) error {
		var req wire.DCSpecificRequest
		if err := c.Decode(&req); err != nil {
			return err
		}
		return c.Reply(rpctest.Echo{Text: req.Datacenter})
	}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: rpcserver.Table{
		"Catalog.ListNodes": {Access: wire.AllowAll, Handle: heard}, "Secure.Status": {Access: wire.AllowAll, Handle: heard},
	}})
	p := rpctest.Pool(t, nil)
	for _, row := range []struct{ method, dc, want string }{
		{"Catalog.ListNodes", "", "dc1"},
		{"Catalog.ListNodes", "dc2", "dc2"}, // to be forwarded
		{"Secure.Status", "", ""},           // only Lictor has it, and "" means all datacenters
	} {
		req, got := &wire.DCSpecificRequest{Datacenter: row.dc}, rpctest.Echo{}
		if err := p.Call(rpctest.WithTimeout(t), target, row.method, req, &got); err != nil || got.Text != row.want {
			t.Errorf("%s for %q: the server reads %q, %v; want %q", row.method, row.dc, got.Text, err, row.want)
		}
		if req.Datacenter != row.dc {
			t.Errorf("%s: the caller's request has changed", row.method)
		}
	}
}

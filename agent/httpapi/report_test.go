package httpapi

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"

	"lictor/agent/services/checks"
	"lictor/rpc/wire"
)

// A check whose report is refused turns critical, whatever its status is.
func TestLongOutputKeepsStatus(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	golden{"PUT", "/v1/agent/check/register", `{"Name":"c","TTL":"1h"}`, 200, "-"}.check(t, addr)
	long := strings.Repeat(`x"\é`, 200<<10) + " the end"
	quoted, err := json.Marshal(long)
	must(t, err)
	check := `{"Node":"n","CheckID":"c","Name":"c","Status":"warning","OUTPUT": ` + string(quoted) + `}`
	was := func(report string, c *wire.HealthCheck, status string) {
		t.Helper()
		if c.Status != status || len(c.Output) > checks.DefaultMaxOutput || !strings.HasPrefix(c.Output, "Captured 4032 of 1024008 bytes\n") || !strings.HasSuffix(c.Output, `x"\é the end`) {
			t.Errorf("%s: %s, %d bytes: %.100s", report, c.Status, len(c.Output), c.Output)
		}
	}

	golden{"PUT", "/v1/agent/check/update/c", `{"Output":` + string(quoted) + `,"Status":"passing"}`, 200, "-"}.check(t, addr)
	was("update", f.Registry().Checks()["c"], "passing")
	golden{"PUT", "/v1/catalog/register", `{"Node":"n","Address":"10.0.0.1","Check":` + check + `,"Checks":[` + check + `]}`, 200, "true"}.check(t, addr)
	req := lastCall[*wire.RegisterRequest](t, f.servers, "Catalog.Register")
	was("register", req.Check, "warning")
	was("register", req.Checks[0], "warning")
	golden{"PUT", "/v1/txn", `[{"Check":{"Verb":"set","Check":` + check + `}},{"KV":{"Verb":"set","Key":"output","Value":"` + strings.Repeat("eHh4", 2000) + `"}}]`, 200, ""}.status(t, addr)
	ops := lastCall[*wire.TxnRequest](t, f.servers, "Txn.Apply").Ops
	was("transaction", &ops[0].Check.Check, "warning")
	if len(ops[1].KV.DirEnt.Value) != 6000 {
		t.Errorf("a value has %d bytes", len(ops[1].KV.DirEnt.Value))
	}

	note := strings.Repeat("x", 600<<10) // the header of a request has its own limit
	golden{"PUT", "/v1/agent/check/warn/c?note=" + url.QueryEscape(note), "", 200, "-"}.check(t, addr)
	if c := f.Registry().Checks()["c"]; c.Status != "warning" || !strings.HasPrefix(c.Output, "Captured 4096 of 614400 bytes\n") {
		t.Errorf("%s, %d bytes", c.Status, len(c.Output))
	}
	golden{"PUT", "/v1/txn", `[{"KV":{"Verb":"set","Key":"` + strings.Repeat("k", 600<<10) + `"}}]`, 413, ""}.status(t, addr)
}

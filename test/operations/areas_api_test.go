package operations

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// The client module's functions for network areas do what they say.
func TestAreasWithClientModule(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1, t1 := c.AddServer("s1"), c.AddServer("t1")
	t1.Set(harness.Keys{"datacenter": "dc2"})
	op := map[*harness.Agent]*api.Operator{}
	for _, a := range c.Agents() {
		a.Set(harness.AreaKeys)
		a.Set(harness.Keys{"bootstrap": true})
		harness.Must(t, a.Start())
		harness.AwaitLeader(t, a)
		client, err := api.NewClient(&api.Config{Address: a.Addr(harness.HTTPPort)})
		harness.Must(t, err)
		op[a] = client.Operator()
	}
	id, _, err := op[s1].AreaCreate(&api.Area{PeerDatacenter: "DC2", RetryJoin: []string{"127.0.0.1:1"}}, nil)
	harness.Must(t, err)
	other, _, err := op[t1].AreaCreate(&api.Area{PeerDatacenter: "dc1"}, nil)
	harness.Must(t, err)
	want := api.Area{ID: id, PeerDatacenter: "dc2", RetryJoin: []string{"127.0.0.1:1"}}
	for what, get := range map[string]func() ([]*api.Area, *api.QueryMeta, error){
		"list": func() ([]*api.Area, *api.QueryMeta, error) { return op[s1].AreaList(nil) },
		"get":  func() ([]*api.Area, *api.QueryMeta, error) { return op[s1].AreaGet(id, nil) },
	} {
		list, _, err := get()
		if err != nil || len(list) != 1 || list[0].ID != want.ID || list[0].PeerDatacenter != want.PeerDatacenter || !slices.Equal(list[0].RetryJoin, want.RetryJoin) || list[0].UseTLS {
			t.Errorf("%s: %+v, %v", what, list, err)
		}
	}
	joined, _, err := op[s1].AreaJoin(id, []string{t1.IP, "127.0.0.1:1"}, nil)
	if err != nil || len(joined) != 2 || !joined[0].Joined || joined[0].Error != "" || joined[1].Joined || !strings.Contains(joined[1].Error, "refused") {
		t.Errorf("%+v, %+v, %v", joined[0], joined[1], err)
	}
	harness.Await(t, "both to see each other", func() error {
		for _, row := range []struct {
			a  *harness.Agent
			id string
		}{{s1, id}, {t1, other}} {
			members, _, err := op[row.a].AreaMembers(row.id, nil)
			if err != nil || len(members) != 2 {
				return errors.Join(err, errors.New("not all are there"))
			}
			for _, m := range members {
				if m.Status != "alive" || m.Role != "server" || m.Port != 8300 || m.ID == "" || m.Build == "" || m.Protocol == 0 || m.Addr == nil || m.Name != map[string]string{"dc1": "s1.dc1", "dc2": "t1.dc2"}[m.Datacenter] {
					t.Errorf("%+v", m)
				}
			}
		}
		return nil
	})
	// An update without RetryJoin keeps it, and an empty list removes it.
	for _, list := range [][]string{nil, {}} {
		if got, _, err := op[s1].AreaUpdate(id, &api.Area{RetryJoin: list}, nil); err != nil || got != id {
			t.Errorf("%q, %v", got, err)
		}
		now, _, err := op[s1].AreaGet(id, nil)
		harness.Must(t, err)
		if kept := len(now[0].RetryJoin) == 1; kept != (list == nil) {
			t.Errorf("after an update with %#v: %v", list, now[0].RetryJoin)
		}
	}
	if _, err := op[s1].AreaDelete(id, nil); err != nil {
		t.Error(err)
	}
	if list, _, err := op[s1].AreaList(nil); err != nil || len(list) != 0 {
		t.Errorf("%+v, %v", list, err)
	}
}

// Whatever is wrong with a request or a command, the answer says what, and nothing changes.
func TestAreaBadInput(t *testing.T) {
	t.Parallel()
	c, s := startWithArea(t)
	var areas []api.Area
	harness.Must(t, s.GetJSON("/v1/operator/area", &areas))
	id := areas[0].ID
	const none = "11111111-2222-3333-4444-555555555555"
	for _, row := range []struct {
		method, path, body string
		code               int
		text               string
	}{
		{"POST", "", `{}`, 400, "PeerDatacenter is missing"},
		{"POST", "", `{"PeerDatacenter":"dc1"}`, 400, "PeerDatacenter is dc1, which is this datacenter"},
		{"POST", "", `{"PeerDatacenter":"dc2"}`, 400, "there is one with datacenter dc2 already"},
		{"POST", "", `{"PeerDatacenter":"d c"}`, 400, "not a name that a datacenter can have"},
		{"POST", "", `{"PeerDatacenter":"dc3","ID":"x"}`, 400, "the ID in the body must be empty"},
		{"POST", "", `{"PeerDatacenter":"dc3","RetryJoin":["a:b"]}`, 400, `"a:b" is not the address of a server`},
		{"POST", "", `{"PeerDatacenter":"dc3","RetryJoin":["` + s.IP + `"]}`, 400, "is the address of s1, which is in this datacenter"},
		{"PUT", "/" + id + "/join", `["` + s.IP + `:8300"]`, 400, "is the address of s1, which is in this datacenter"},
		{"POST", "", `{"PeerDatacenter":"dc3","UseTLS":true}`, 500, "have no certificate or no CA"},
		{"POST", "", `{"PeerDatacenter":"dc3","UseTSL":true}`, 400, `unknown field "UseTSL"`},
		{"POST", "", `{"PeerDatacenter":3}`, 400, "must be a string"},
		{"POST", "", `[]`, 400, ""},
		{"POST", "", ``, 400, ""},
		{"PUT", "", `{"PeerDatacenter":"dc3"}`, 405, "not allowed"},
		{"GET", "/" + none, "", 404, "no such network area"},
		{"PUT", "/" + none, "{}", 404, "no such network area"},
		{"DELETE", "/" + none, "", 404, "no such network area"},
		{"GET", "/" + none + "/members", "", 404, "no such network area"},
		{"PUT", "/" + none + "/join", `["127.0.0.1"]`, 404, "no such network area"},
		{"PUT", "/" + id, `{"PeerDatacenter":"dc3"}`, 400, "it links datacenter dc2, and that cannot change"},
		{"PUT", "/" + id, `{"UseTLS":true}`, 500, "have no certificate or no CA"},
		{"PUT", "/" + id + "/join", `[]`, 400, "no addresses to join"},
		{"PUT", "/" + id + "/join", `{"a":1}`, 400, "Request decode failed"},
		{"GET", "/" + id + "/join", "", 405, "not allowed"},
		{"DELETE", "/" + id + "/members", "", 405, "not allowed"},
		{"GET", "/" + id + "?dc=none", "", 500, "No path to datacenter"},
	} {
		_, err := s.Do(row.method, "/v1/operator/area"+row.path, []byte(row.body))
		if status, ok := errors.AsType[*harness.StatusError](err); !ok || status.Code != row.code || !strings.Contains(status.Body, row.text) {
			t.Errorf("%s %s %s: %v, want %d %s", row.method, row.path, row.body, err, row.code, row.text)
		}
	}
	for _, row := range []struct {
		args []string
		text string
	}{
		{[]string{"create"}, "Must provide -peer-datacenter"},
		{[]string{"create", "-peer-datacenter=dc2"}, "there is one with datacenter dc2 already"},
		{[]string{"create", "-peer-datacenter=dc3", "extra"}, "Too many arguments"},
		{[]string{"create", "-peer=dc3"}, "-peer"},
		{[]string{"delete"}, "Must provide -id or -peer-datacenter"},
		{[]string{"delete", "-id=" + id, "-peer-datacenter=dc2"}, "Cannot give both"},
		{[]string{"delete", "-peer-datacenter=dc9"}, `There is no network area with datacenter "dc9"`},
		{[]string{"delete", "-id=" + none}, "There is no network area with the ID"},
		{[]string{"join", "-peer-datacenter=dc2"}, "Must provide at least one address to join"},
		{[]string{"join", "-peer-datacenter=dc9", "127.0.0.1"}, `There is no network area with datacenter "dc9"`},
		{[]string{"update", "-peer-datacenter=dc2"}, "Must provide -use-tls"},
		{[]string{"update", "-peer-datacenter=dc2", "-use-tls"}, "have no certificate or no CA"},
		{[]string{"members", "-peer-datacenter=dc9"}, `There is no network area with datacenter "dc9"`},
		{[]string{"list", "x"}, "Too many arguments"},
	} {
		r, err := c.CLI(c.Dir, append([]string{"operator", "area", row.args[0], "-http-addr=" + s.Addr(harness.HTTPPort)}, row.args[1:]...)...)
		if err != nil || r.Code != 1 || r.Stdout != "" || !strings.Contains(r.Stderr, row.text) {
			t.Errorf("%v: exit %d, %q, %q, %v; want %q", row.args, r.Code, r.Stdout, r.Stderr, err, row.text)
		}
	}
	var after []api.Area
	harness.Must(t, s.GetJSON("/v1/operator/area", &after))
	if len(after) != 1 || after[0].ID != id || after[0].UseTLS || after[0].PeerDatacenter != "dc2" {
		t.Errorf("%+v", after)
	}
}

package api

import (
	"encoding/json"
	"maps"
	"reflect"
	"strings"
	"testing"

	"lictor/test/harness"
)

type object = map[string]any

// TestAnswersSentBack reads things and writes them again as they were read.
func TestAnswersSentBack(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	steady(s)
	s.Set(object{"bootstrap": true, "acl": object{"enabled": true, "tokens": object{"initial_management": "root", "default": "root"}}})
	harness.Must(t, c.StartAll())
	do := func(method, path string, body any) (answer object) {
		t.Helper()
		var text []byte
		if body != nil {
			text, _ = json.Marshal(body)
		}
		b, err := s.Do(method, "/v1/"+path, text)
		if err != nil {
			t.Fatalf("%s %s %s: %v", method, path, text, err)
		}
		var list []object
		if json.Unmarshal(b, &list) == nil && len(list) > 0 {
			return list[0]
		}
		json.Unmarshal(b, &answer) // some answers are no objects
		return answer
	}
	with := func(o, more object) object { o = maps.Clone(o); maps.Copy(o, more); return o }
	harness.Must(t, harness.Poll("the first token", func() error { _, err := s.Get("/v1/acl/token/self"); return err }))

	do("PUT", "catalog/register", object{"Node": "n", "Address": "10.0.0.9", "NodeMeta": object{"k": "v"}, "Token": "none",
		"Service": object{"Service": "db", "Port": 1, "Tags": []string{"a"}}, "Check": object{"CheckID": "c", "ServiceID": "db", "Definition": object{"TCP": "x:1", "Interval": "1s"}}})
	do("PUT", "agent/service/register", object{"Name": "web", "ID": "w", "Port": 80, "Tags": []string{"a"}, "Meta": object{"k": "v"}})
	do("PUT", "agent/check/register", object{"Name": "ttl", "TTL": "1h"})
	do("PUT", "kv/k?flags=7", "v")
	query := "query/" + do("POST", "query", object{"Name": "q", "Service": object{"Service": "db"}})["ID"].(string)
	policy := "acl/policy/" + do("PUT", "acl/policy", object{"Name": "p", "Rules": `operator = "read"`})["ID"].(string)
	links := []object{{"Name": "p"}}
	role := "acl/role/" + do("PUT", "acl/role", object{"Name": "r", "Policies": links})["ID"].(string)
	token := "acl/token/" + do("PUT", "acl/token", object{"Policies": links, "ExpirationTTL": "1h"})["AccessorID"].(string)

	same := func(o object) any { return o }
	inTxn := func(kind string, more object) func(object) any {
		return func(o object) any { return []object{{kind: with(more, object{"Verb": "cas", kind: o[kind]})}} }
	}
	for _, tc := range []struct {
		read, write string
		body        func(object) any
	}{
		{"catalog/nodes?filter=Node==n", "catalog/register", same},
		{"health/service/db", "catalog/register", func(o object) any {
			return with(o["Node"].(object), object{"Service": o["Service"], "Checks": o["Checks"]})
		}},
		{"health/service/db", "txn", inTxn("Node", object{})},
		{"health/service/db", "txn", inTxn("Service", object{"Node": "n"})},
		{"health/node/n", "txn", func(o object) any { return inTxn("Check", object{})(object{"Check": o}) }},
		{"kv/k", "txn", func(o object) any { return []object{{"KV": with(o, object{"Verb": "cas"})}} }},
		{"agent/service/w", "agent/service/register", same},
		{query, query, same},
		{policy, policy, same},
		{role, role, same},
		{token, token, same},
		{token + "?expanded", token, same},
		{token, token + "/clone", same},
		{"session/info/" + do("PUT", "session/create", object{"Node": "n", "NodeChecks": []string{}, "Token": "none"})["ID"].(string), "session/create", same},
		{"operator/autopilot/configuration", "operator/autopilot/configuration", same},
	} {
		before := do("GET", tc.read, nil)
		do("PUT", tc.write, tc.body(before))
		after := do("GET", tc.read, nil)
		if index := (object{"ModifyIndex": 0}); !reflect.DeepEqual(with(before, index), with(after, index)) {
			t.Errorf("%s has changed from\n%v to\n%v", tc.read, before, after)
		}
	}
	do("PUT", "agent/check/register", with(do("GET", "agent/checks", nil)["ttl"].(object), object{"TTL": "2h"}))
	do("PUT", "catalog/deregister", object{"Node": "n", "Token": "none"})
}

func TestOddKeysOnTheCommandLine(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	steady(s)
	s.Set(object{"bootstrap": true})
	harness.Must(t, c.StartAll())
	kv := func(command string, args ...string) harness.Result {
		t.Helper()
		r, err := c.OK(s.Dir, append([]string{"kv", command, "-http-addr=" + s.Addr(harness.HTTPPort)}, args...)...)
		harness.Must(t, err)
		return r
	}
	harness.Must(t, harness.Poll("a leader", func() error { _, err := s.Do("PUT", "/v1/kv/%2Fa/b", []byte("/a/b")); return err }))
	for _, key := range []string{"a/b", "a//b", "a/./b", "a/", "a/% ?#%2F"} {
		kv("put", "-cas", key, key)
	}
	exported, below := kv("export").Stdout, kv("export", "//a").Stdout
	kv("delete", "-recurse", "")
	kv("import", below) // one key alone is written in another way
	kv("import", exported)
	const want = "/a/b:/a/b\na/:a/\na/% ?#%2F:a/% ?#%2F\na/./b:a/./b\na//b:a//b\na/b:a/b\n"
	for args, want := range map[string]string{"-recurse": want, "//a/b": "/a/b\n", "a//b": "a//b\n", "a///b": "a/b\n", "-keys a//": "a//b\n", "-keys //": "/a/\n"} {
		if got := kv("get", strings.Fields(args)...).Stdout; got != want {
			t.Errorf("kv get %s: %q, want %q", args, got, want)
		}
	}
	if strings.Count(below, `"key"`) != 1 || !strings.Contains(below, `"/a/b"`) {
		t.Errorf("kv export //a: %s", below)
	}
	kv("put", "x\xff", "v")
	if got := kv("export").Stderr; !strings.Contains(got, "not UTF-8") {
		t.Errorf("the export has changed the name of a key, and says %q", got)
	}
}

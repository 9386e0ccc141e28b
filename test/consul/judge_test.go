package consul_test

import (
	"encoding/json"
	"slices"
	"testing"

	"lictor/test/consul"
)

func TestJudgeFindsWhatHasNoReason(t *testing.T) {
	t.Parallel()
	j := consul.NewJudge(t, consul.Release{Version: "1.10.11"}, []consul.Reason{
		{Where: `\[\].New`, Consul: consul.Absent, Before: "1.11", Why: "the field is new"},
		{Where: `\[\].Meta`, Before: "1.9", Why: "this is for older releases"},
		{Request: "PUT .*", Why: "this is for other requests"},
		{Where: `\[\].Por`, Why: "this is for another field"},
	})
	got := j.Faults("GET /",
		json.RawMessage(`[{"Meta": {}, "Port": 9007199254740993, "Old": 1}]`),
		json.RawMessage(`[{"Meta": null, "Port": 9007199254740992, "New": 1}, 2]`))
	want := []consul.Difference{
		{Request: "GET /", Where: "[].Meta", Consul: "{}", Lictor: "null"},
		{Request: "GET /", Where: "[].Old", Consul: "1", Lictor: consul.Absent},
		{Request: "GET /", Where: "[].Port", Consul: "9007199254740993", Lictor: "9007199254740992"},
		{Request: "GET /", Where: "[]", Consul: consul.Absent, Lictor: "2"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

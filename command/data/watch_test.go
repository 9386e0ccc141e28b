package data

import (
	"context"
	"io"
	"strings"
	"testing"

	"lictor/command/cli"
	"lictor/command/clitest"
)

func TestWatchExplainsWhyItRetries(t *testing.T) {
	t.Parallel()
	api := clitest.ServeAPI(t, map[string]string{"GET /v1/kv/a": "403 Permission denied"})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stderr := clitest.StopAtLine{Text: make(chan string, 1), Stop: cancel}
	env := &cli.Environment{Ctx: ctx, Stdout: io.Discard, Stderr: stderr, Getenv: func(string) string { return "" }}
	clitest.RunCommandLine(env, clitest.Words("watch -http-addr="+api.Addr+" -type=key -key=a true"), io.Discard, io.Discard)
	if got := <-stderr.Text; !strings.Contains(got, "Watch errored") || !strings.Contains(got, "Specify a token with -token-file") {
		t.Error(got)
	}
}

// A supervisor relies on the exit of "consul watch" to run a failed handler again.
func TestWatchWithFailedHandler(t *testing.T) {
	defer func() { cli.AsConsul = false }()
	for _, asConsul := range []bool{false, true} {
		cli.AsConsul = asConsul
		api := clitest.ServeAPI(t, map[string]string{"GET /v1/kv/a": "[" + pairA + "]"})
		ctx, cancel := context.WithCancel(t.Context())
		stderr := clitest.StopAtLine{Text: make(chan string, 1), Stop: cancel}
		env := &cli.Environment{Ctx: ctx, Stdout: io.Discard, Stderr: stderr, Getenv: func(string) string { return "" }}
		status := clitest.RunCommandLine(env, clitest.Words("watch -http-addr="+api.Addr+" -type=key -key=a false"), io.Discard, io.Discard)
		cancel()
		if got := <-stderr.Text; !strings.Contains(got, "Error executing handler: exit status 1") || (status == 1) != asConsul {
			t.Errorf("called as consul: %t: exit status %d, %s", asConsul, status, got)
		}
	}
}

func TestWatchOnce(t *testing.T) {
	events := `[{"ID":"b54fe110-7af5-cafc-d1fb-afc8ba432b1c","Name":"d","Version":1,"LTime":5}]`
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "key", Args: clitest.Words("watch -type=key -key=a"), Answers: map[string]string{"GET /v1/kv/a": "[" + pairA + "]"},
			Out: "{\n    \"Key\": \"a\",\n    \"CreateIndex\": 3,\n    \"ModifyIndex\": 9,\n    \"LockIndex\": 1,\n    \"Flags\": 42,\n    \"Value\": \"dmFsdWU=\",\n    \"Session\": \"s1\"\n}\n"},
		{Name: "no key", Args: clitest.Words("watch -type=key -key=a"), Answers: map[string]string{"GET /v1/kv/a": "404"}, Out: "null\n"},
		{Name: "keyprefix", Args: clitest.Words("watch -type=keyprefix -prefix=x/"), Answers: map[string]string{"GET /v1/kv/x/?recurse=": "[]"}, Out: "[]\n"},
		{Name: "services", Args: clitest.Words("watch -type=services -stale"), Answers: map[string]string{"GET /v1/catalog/services?stale=": `{"web":["a"]}`}, Out: "{\n    \"web\": [\n        \"a\"\n    ]\n}\n"},
		{Name: "nodes", Args: clitest.Words("watch -type=nodes -filter=x"), Answers: map[string]string{"GET /v1/catalog/nodes?filter=x": `[]`}, Out: "[]\n"},
		{Name: "service", Args: clitest.Words("watch -type=service -service=web -tag=a -tag=b -passingonly=true"), Answers: map[string]string{"GET /v1/health/service/web?passing=1&tag=a&tag=b": `[]`}, Out: "[]\n"},
		{Name: "checks", Args: clitest.Words("watch -type=checks"), Answers: map[string]string{"GET /v1/health/state/any": `[]`}, Out: "[]\n"},
		{Name: "checks by state", Args: clitest.Words("watch -type=checks -state=critical"), Answers: map[string]string{"GET /v1/health/state/critical": `[]`}, Out: "[]\n"},
		{Name: "checks of a service", Args: clitest.Words("watch -type=checks -service=web"), Answers: map[string]string{"GET /v1/health/checks/web": `[]`}, Out: "[]\n"},
		{Name: "event", Args: clitest.Words("watch -type=event -name=d"), Answers: map[string]string{"GET /v1/event/list?name=d": events},
			Out: "[\n    {\n        \"ID\": \"b54fe110-7af5-cafc-d1fb-afc8ba432b1c\",\n        \"Name\": \"d\",\n        \"Payload\": null,\n        \"NodeFilter\": \"\",\n        \"ServiceFilter\": \"\",\n        \"TagFilter\": \"\",\n        \"Version\": 1,\n        \"LTime\": 5\n    }\n]\n"},
		{Name: "an error", Args: clitest.Words("watch -type=nodes"), Status: 1, ErrOut: "Error querying agent: Unexpected response code: 500 (boom)\n"},

		{Name: "no type", Args: clitest.Words("watch"), Status: 1, ErrOut: "~Watch type must be specified\n"},
		{Name: "unknown type", Args: clitest.Words("watch -type=x"), Status: 1, ErrOut: "~Unsupported watch type: x. The types are checks, event, key, keyprefix, nodes, service, services\n"},
		{Name: "mesh type", Args: clitest.Words("watch -type=connect_leaf"), Status: 1, ErrOut: "~Type connect_leaf is not supported in the CLI tool\n"},
		{Name: "no key", Args: clitest.Words("watch -type=key"), Status: 1, ErrOut: "~Type key needs the -key flag\n"},
		{Name: "no prefix", Args: clitest.Words("watch -type=keyprefix"), Status: 1, ErrOut: "~Type keyprefix needs the -prefix flag\n"},
		{Name: "no service", Args: clitest.Words("watch -type=service"), Status: 1, ErrOut: "~Type service needs the -service flag\n"},
		{Name: "service and state", Args: clitest.Words("watch -type=checks -service=x -state=any"), Status: 1, ErrOut: "~Cannot specify service and state\n"},
		{Name: "a flag of another type", Args: clitest.Words("watch -type=key -key=a -prefix=b"), Status: 1, ErrOut: "~Invalid parameter for type key: -prefix\n"},
		{Name: "bad boolean", Args: clitest.Words("watch -type=service -service=x -passingonly=maybe"), Status: 1, ErrOut: "~-passingonly takes true or false"},
	})
}

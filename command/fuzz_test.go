package command

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"unicode"

	hashicli "github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

// answering is a transport that returns the same answer to every request.
type answering struct {
	status int
	body   []byte
}

func (a *answering) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{
		StatusCode: a.status, Status: http.StatusText(a.status), Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(bytes.NewReader(a.body)), Request: r,
	}, nil
}

// Whatever an agent answers over HTTP, commands end and print no control characters.
func FuzzHTTPAnswer(f *testing.F) {
	members, err := json.Marshal(threeMembers())
	if err != nil {
		f.Fatal(err)
	}
	for _, s := range []string{
		string(members), "", "null", "[]", "{}", "[null]", `"x"`, "1e999", strings.Repeat("[", 20000),
		`[{"Name":"evil\u001b[2J\nforged","Addr":"\u0007","Port":65536,"Tags":{"role":"\u001b]0;x\u0007","build":"\r1.0"},"Status":99}]`,
		`{"Stats":{"a\u001b[2J":{"b\n":null,"c":"\u001b"}},"Config":null}`, `{"Stats":{"a":null,"b":{"c":{"d":1}}}}`, `{"Config":{},"Stats":1}`,
		`[{"WAN":true,"Datacenter":"\u001b[2J","Keys":{"k\u001b":1},"PrimaryKeys":null,"Messages":{"a":"\n\u001b"},"NumNodes":-1}]`,
	} {
		for kind := range byte(4) {
			f.Add([]byte(s), kind, uint16(200))
		}
		f.Add([]byte(s), byte(0), uint16(500))
	}
	f.Fuzz(func(t *testing.T, body []byte, kind byte, status uint16) {
		transport := &answering{int(status), body}
		c, err := api.NewClient(&api.Config{Address: "127.0.0.1:1", HttpClient: &http.Client{Transport: transport}})
		if err != nil {
			t.Fatal(err)
		}
		client, err := cli.DialHTTP(t.Context(), &cli.HTTPTarget{Addr: "127.0.0.1:1"})
		if err != nil {
			t.Fatal(err)
		}
		client.Client = c
		ui := hashicli.NewMockUi()
		var out bytes.Buffer
		env := &cli.Environment{
			Ctx: t.Context(), UI: ui, Stdin: strings.NewReader(""), Stdout: &out, Getenv: func(string) string { return "" },
			Dial: func(context.Context, cli.Target) (cli.AgentClient, error) {
				return client, nil
			},
		}
		Run(env, [][]string{{"members"}, {"members", "-detailed"}, {"info"}, {"keyring", "-list"}}[kind%4], &out, &out)
		out.WriteString(ui.OutputWriter.String() + ui.ErrorWriter.String())
		if strings.ContainsFunc(out.String(), func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }) {
			t.Errorf("%q", out.String())
		}
	})
}

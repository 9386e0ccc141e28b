package command

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"lictor/command/cli"
	"lictor/gossip"
)

// pipeWith returns the name of a pipe that has the content of a file, as <(cat FILE) does in a shell.
func pipeWith(t *testing.T, file string) string {
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	defer w.Close()
	if _, err := w.Write(content); err != nil {
		t.Fatal(err)
	}
	return descriptorName(r)
}

// A pipe can be read once, and commands such as lock connect several times.
func TestCredentialsFromPipes(t *testing.T) {
	w := startWitnesses(t)
	const secure = "-http-addr=https://$SECURE "
	for _, tc := range []struct{ file, flags, want string }{
		{"SECRET", "-token-file=$PIPE", "usual token=in-file"},
		{"SECRET", "-http-addr=$PLAIN -token-file=$PIPE", "plain token=in-file"},
		{"SECRET", "-rpc-addr=$RPC -rpc-auth-file=$PIPE", "rpc"},
		{"SECRET", "-rpc-addr=$RPC -rpc-auth=in-file -token-file=$PIPE", "rpc token=in-file"},
		{"CA", secure + "-ca-file=$PIPE", "secure"},
		{"CERT", secure + "-ca-file=$CA -client-cert=$PIPE -client-key=$KEY", "secure certificate=one"},
		{"KEY", secure + "-ca-file=$CA -client-cert=$CERT -client-key=$PIPE", "secure certificate=one"},
	} {
		t.Run(tc.flags, func(t *testing.T) {
			w.names["PIPE"] = pipeWith(t, w.names[tc.file])
			in := w.invocation(t, tc.flags)
			for range 2 {
				w.connect(t, in, tc.want)
			}
		})
	}
}

// The token in a file may be replaced while encryption status -watch runs.
func TestEachConnectionReadsARegularFile(t *testing.T) {
	w := startWitnesses(t)
	in := w.invocation(t, "-token-file=$SECRET")
	for _, token := range []string{"first", "second"} {
		if err := os.WriteFile(w.names["SECRET"], fmt.Appendln(nil, token), 0o600); err != nil {
			t.Fatal(err)
		}
		w.connect(t, in, "usual token="+token)
	}
}

// invocation returns a run of the command force-leave that has parsed its flags.
func (w *witnesses) invocation(t *testing.T, flags string) *cli.Invocation {
	setVariables(t, nil)
	c, _ := commands(&cli.Environment{Dial: cli.Dial, Defaults: w.usual, Getenv: os.Getenv})["force-leave"]()
	_, in := c.(*cli.Command).NewInvocation()
	if err := in.Flags.Parse(w.words(flags)); err != nil {
		t.Fatal(err)
	}
	return in
}

// connect sends a request on a new connection, and checks what arrives.
func (w *witnesses) connect(t *testing.T, in *cli.Invocation, want string) {
	t.Helper()
	c, _, err := in.DialAgent(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	err = c.ForceLeave(t.Context(), "n1", false, gossip.LAN)
	if seen := w.take(); !slices.Contains(seen, want) {
		t.Errorf("the agents have seen %q, want %q; %v", seen, want, err)
	}
}

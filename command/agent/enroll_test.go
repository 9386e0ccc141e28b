package agent

import (
	"flag"
	"io"
	"os"
	"strings"
	"testing"

	"lictor/agent/config"
	"lictor/command/cli"
	"lictor/command/clitest"
)

// A flag takes precedence over the token in the environment. Health checks inherit the
// environment, so the token does not stay there.
func TestJoinTokenInTheEnvironment(t *testing.T) {
	for _, row := range []struct {
		args []string
		want string
	}{
		{nil, "from environment"},
		{[]string{"-join-token=from flag"}, "from flag"},
		{[]string{"-join-token-file=file"}, ""},
	} {
		t.Setenv(joinTokenVariable, "from environment")
		t.Setenv(introTokenVariable, "for auto_config")
		fs := flag.NewFlagSet("agent", flag.ContinueOnError)
		fs.SetOutput(io.Discard)
		flags := &config.Flags{}
		flags.Register(fs)
		if err := fs.Parse(row.args); err != nil {
			t.Fatal(err)
		}
		takeJoinToken(&cli.Invocation{Env: &cli.Environment{Getenv: os.Getenv}, Flags: fs}, flags)
		if got := string(flags.JoinToken.Bytes()); got != row.want {
			t.Errorf("%q: %q, want %q", row.args, got, row.want)
		}
		if got := string(flags.IntroToken.Bytes()); got != "for auto_config" {
			t.Errorf("the token of auto_config is %q", got)
		}
		for _, name := range []string{joinTokenVariable, introTokenVariable} {
			if v, ok := os.LookupEnv(name); ok {
				t.Errorf("%q: the environment still has %q", row.args, v)
			}
		}
	}
}

// TestJoinTokenWithByteOrderMark has a token as a shell on Windows saves it.
func TestJoinTokenWithByteOrderMark(t *testing.T) {
	fromFlag, fromInput := &config.Config{}, &config.Config{}
	fromFlag.Member.Token = config.NewSecret([]byte("\ufefftoken\r\n"))
	fromInput.Member.TokenFile = "-"
	in := &cli.Invocation{Env: &cli.Environment{Stdin: strings.NewReader(clitest.InUTF16("token\r\n"))}}
	for _, cfg := range []*config.Config{fromFlag, fromInput} {
		if token, err := enrollToken(in, cfg); err != nil || token != "token" {
			t.Errorf("%q %v", token, err)
		}
	}
}

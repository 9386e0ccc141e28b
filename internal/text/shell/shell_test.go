package shell_test

import (
	"os/exec"
	"testing"

	"lictor/internal/text/shell"
	"lictor/test/harness/expect"
)

func TestWord(t *testing.T) {
	for _, name := range []string{"web-1", "server_2.dc1.consul", "10.0.0.1:8300", "unix:///run/lictor.sock", "673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5", "a@b", "WEB"} {
		if got := shell.Word(name); got != name {
			t.Errorf("%s is written as %s", name, got)
		}
	}
	if got := shell.Argument("-http-addr=a b"); got != "-- '-http-addr=a b'" {
		t.Errorf("a name that looks like a flag is written as %s", got)
	}
	sh, err := exec.LookPath("sh")
	expect.Supported(t, err)
	for _, name := range []string{"", "$(echo x)", "`echo x`", "a b", "it's", "''", `a\`, `"$HOME"`, "a;b", "a&b|c", "~", "*", "[a]", "a\nb", "#a", "!!", "a=b", "größe", "{a,b}", "<a>"} {
		out, err := exec.Command(sh, "-c", "printf %s "+shell.Word(name)).CombinedOutput()
		if err != nil || string(out) != name {
			t.Errorf("%q is written as %s, and the shell makes %q of it: %v", name, shell.Word(name), out, err)
		}
	}
}

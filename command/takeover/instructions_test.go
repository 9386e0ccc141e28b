package takeover

import (
	"os"
	"path"
	"strings"
	"testing"
)

func TestTheDropInIsReadLast(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"override.conf", "99-local.conf", "zz-override.conf", "zz_local.conf", "zzz-override.conf", "lictor.conf"} {
		if other >= path.Base(dropIn) {
			t.Errorf("systemd reads %s after %s", other, dropIn)
		}
	}
	if beforeReload, _, _ := strings.Cut(toConsul, reloadUnits); !strings.Contains(beforeReload, "rm -f "+olderDropIn) {
		t.Errorf("a machine with %s starts Lictor again:\n%s", olderDropIn, toConsul)
	}
}

func TestTheGuideHasTheSameCommands(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../docs/guides/moving.md")
	if err != nil {
		t.Fatal(err)
	}
	oneLine := func(text string) string {
		return strings.Join(strings.Fields(strings.ReplaceAll(text, "\\\n", "")), " ")
	}
	for _, commands := range []string{toLictor, toConsul} {
		if !strings.Contains(oneLine(string(guide)), oneLine(commands)) {
			t.Errorf("the guide lacks:\n%s", commands)
		}
	}
}

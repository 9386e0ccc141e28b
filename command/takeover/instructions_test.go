package takeover

import (
	"os"
	"path"
	"strings"
	"testing"

	hashicli "github.com/hashicorp/cli"

	"lictor/command/cli"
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

func TestInstructionsFitTheInstallation(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		run  takeover
		want []string
	}{
		"beside Consul":   {takeover{}, []string{toLictor}},
		"as consul":       {takeover{installedAsConsul: true}, []string{installLictorConsul, toLictorAsConsul, toLictor}},
		"back":            {takeover{rollback: true}, []string{reinstallConsul, toConsul}},
		"back, as consul": {takeover{rollback: true, installedAsConsul: true}, []string{reinstallConsul, toConsul}},
	} {
		ui := hashicli.NewMockUi()
		c.run.in = &cli.Invocation{UI: ui}
		c.run.tellHowToReplace("that machine")
		var commands string
		for line := range strings.Lines(ui.OutputWriter.String()) {
			if strings.HasPrefix(line, "  ") {
				commands += line
			}
		}
		if want := strings.Join(c.want, "\n  "); strings.TrimSpace(commands) != want {
			t.Errorf("%s: got\n%s\nwant\n  %s", name, commands, want)
		}
	}
}

func TestTheGuideHasTheSameCommands(t *testing.T) {
	t.Parallel()
	oneLine := func(text string) string {
		return strings.Join(strings.Fields(strings.ReplaceAll(text, "\\\n", "")), " ")
	}
	for page, printed := range map[string][]string{
		"moving-by-hand.md": {toLictor, toLictorAsConsul, installLictorConsul},
		"moving.md":         {installLictorConsul},
		"rollback.md":       {toConsul, reinstallConsul},
	} {
		guide, err := os.ReadFile("../../docs/guides/" + page)
		if err != nil {
			t.Fatal(err)
		}
		for _, commands := range printed {
			if !strings.Contains(oneLine(string(guide)), oneLine(commands)) {
				t.Errorf("%s lacks:\n%s", page, commands)
			}
		}
	}
}

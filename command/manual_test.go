package command

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"lictor/command/cli"
	"lictor/test/harness/manual"
)

// The manual has one row for each command at the top, and for each group with the names of its commands.
func TestManualCommands(t *testing.T) {
	all := commands(&cli.Environment{})
	names := slices.Sorted(maps.Keys(all))
	inGroup := map[string][]string{}
	for _, name := range names {
		if group, last, found := strings.CutLast(name, " "); found && groups[name] == "" {
			inGroup[group] = append(inGroup[group], "`"+last+"`")
		}
	}
	rows := [][]string{{"command", "purpose"}}
	for _, name := range names {
		c, err := all[name]()
		switch {
		case err != nil || c.Synopsis() == "":
			t.Fatalf("%s has no summary: %v", name, err)
		case len(inGroup[name]) > 0:
			rows = append(rows, []string{"`" + name + "`", c.Synopsis() + " (" + strings.Join(inGroup[name], ", ") + ")"})
		case groups[name] == "" && !strings.Contains(name, " "):
			rows = append(rows, []string{"`" + name + "`", c.Synopsis()})
		}
	}
	manual.Table(t, "reference/cli.md", "commands", rows)
}

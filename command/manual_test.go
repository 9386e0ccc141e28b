package command

import (
	"maps"
	"slices"
	"testing"

	"lictor/command/cli"
	"lictor/test/harness/manual"
)

func TestManualCommands(t *testing.T) {
	rows := [][]string{{"command", "purpose"}}
	all := commands(&cli.Environment{})
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if _, isGroup := groups[name]; isGroup {
			continue
		}
		c, err := all[name]()
		if err != nil || c.Synopsis() == "" {
			t.Fatalf("%s has no summary: %v", name, err)
		}
		rows = append(rows, []string{"`" + name + "`", c.Synopsis()})
	}
	manual.Table(t, "reference/cli.md", "commands", rows)
}

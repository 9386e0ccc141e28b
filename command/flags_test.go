package command

import (
	"flag"
	"strings"
	"testing"
	"time"

	hashicli "github.com/hashicorp/cli"

	"lictor/command/cli"
	"lictor/command/clitest"
)

// Each flag that accepts 36h, and is no free text, is a duration. The flags of the agent set keys of its configuration, and package
// config tests them.
func TestEveryDurationFlagTakesDays(t *testing.T) {
	tried := 0
	for name, build := range commands(&cli.Environment{UI: hashicli.NewMockUi()}) {
		built, err := build()
		if err != nil {
			t.Fatal(err)
		}
		c, ok := built.(*cli.Command)
		if !ok {
			continue // a group of commands
		}
		_, in := c.NewInvocation()
		in.Flags.VisitAll(func(f *flag.Flag) {
			kind, _ := flag.UnquoteUsage(f)
			isDuration := f.Value.Set("36h") == nil && f.Value.String() == "36h0m0s"
			if !isDuration {
				if kind == "duration" && name != "agent" && name != "init" {
					t.Errorf("%s -%s does not parse its duration", name, f.Name)
				}
				return
			}
			tried++
			for text, want := range map[string]time.Duration{"30d": 720 * time.Hour, "1d12h": 36 * time.Hour} {
				if err := f.Value.Set(text); err != nil || f.Value.String() != want.String() {
					t.Errorf("%s -%s=%s is %s: %v", name, f.Name, text, f.Value, err)
				}
			}
			if kind == "value" {
				t.Errorf("the help of %s -%s does not say that it takes a duration", name, f.Name)
			}
		})
	}
	if tried == 0 {
		t.Error("no flag takes a duration")
	}
	t.Logf("%d flags", tried)
}

// Each flag is explained once: in the help of its command, or in the topic that this help names.
func TestHelpExplainsEveryFlagOnce(t *testing.T) {
	topic := clitest.Run(t, nil, nil, "help", "connection").Out
	for name, build := range commands(&cli.Environment{}) {
		built, _ := build()
		c, ok := built.(*cli.Command)
		if !ok {
			continue
		}
		help := c.Help()
		if strings.HasSuffix(help, "lictor help connection") {
			help += topic
		}
		_, in := c.NewInvocation()
		in.Flags.VisitAll(func(f *flag.Flag) {
			entry := "\n  -" + f.Name
			n := strings.Count(help, entry+"=<") + strings.Count(help, entry+"\n     ")
			if n != 1 && !strings.HasSuffix(f.Usage, "without effect") {
				t.Errorf("%s -%s is explained %d times", name, f.Name, n)
			}
		})
	}
}

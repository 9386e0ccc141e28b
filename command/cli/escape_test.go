package cli

import (
	"encoding/json"
	"strings"
	"testing"

	hashicli "github.com/hashicorp/cli"
)

func TestTerminalIsNotSteeredByNames(t *testing.T) {
	for in, want := range map[string]string{
		"web-1": "web-1", "mün": "mün", "a\x1b[2Jb": `a\x1b[2Jb`, "a\nb": `a\nb`, "\xff": `\xff`, "\u202e": `\u202e`,
	} {
		if got := Escape(in); got != want {
			t.Errorf("clean(%q) = %q, want %q", in, got, want)
		}
	}
}

// Whatever a command prints, also an error that another machine has written, leaves the terminal alone.
func TestTerminalIsNotSteeredByTexts(t *testing.T) {
	ui := hashicli.NewMockUi()
	calm := EscapingUI{ui}
	const text = "a\x1b]0;title\x07\u009b2J\r\u007f\u202e\xff\U000e0041"
	calm.Output(text)
	calm.Info(text)
	calm.Warn(text)
	calm.Error(text)
	if got := ui.OutputWriter.String() + ui.ErrorWriter.String(); strings.ContainsFunc(strings.ReplaceAll(got, "\n", ""), unprintable) || strings.Count(got, "title") != 4 {
		t.Errorf("%q", got)
	}
	object := map[string]string{"key": text, "b": "two\nlines\tand a tab, 👩\u200d🚀"}
	b, err := json.MarshalIndent(object, "", "\t")
	if err != nil {
		t.Fatal(err)
	}
	var back map[string]string
	if err := json.Unmarshal([]byte(EscapeOutput(string(b))), &back); err != nil || back["key"] != strings.ToValidUTF8(text, "\ufffd") || back["b"] != object["b"] {
		t.Errorf("JSON is not the same afterwards: %q, %v", back, err)
	}
	for _, same := range []string{ColourGood + "done" + ColourOff + "\n\tnext", "größe, 漢字, نام\u200cها"} {
		if got := EscapeOutput(same); got != same {
			t.Errorf("%q was changed to %q", same, got)
		}
	}
}

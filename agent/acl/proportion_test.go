package acl_test

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/test/harness/expect"
)

// The test counts all allocations of the process, so it is not parallel.
func TestParsingIsInProportionToTheRules(t *testing.T) {
	const size, maxPerByte = 128 << 10, 300
	for name, parts := range map[string][3]string{
		"rules":         {``, `key "k#" { policy = "read" }`, ``},
		"rules in JSON": {`{"key": {`, `"k#": {"policy": "read"},`, `"k": {"policy": "read"}}}`},
		"unknown keys":  {``, `some_key_# = "read" `, ``},
		"a list":        {`key = [`, `1,`, `]`},
		"a JSON list":   {`{"key": [`, `1,`, `1]}`},
		"labels":        {`key `, `a `, `{}`},
		"a string":      {`key "`, `abcdefgh`, `" { policy = "read" }`},
	} {
		var text strings.Builder
		text.WriteString(parts[0])
		for i := 0; text.Len() < size; i++ {
			text.WriteString(strings.ReplaceAll(parts[1], "#", fmt.Sprint(i)))
		}
		text.WriteString(parts[2])
		for _, parse := range []func(string) ([]acl.Rule, error){acl.Parse, acl.ParseStored} {
			perByte := expect.Allocated(t, func() { parse(text.String()) }) / size // some texts are refused
			t.Logf("%s: %d bytes for each byte", name, perByte)
			if perByte > maxPerByte {
				t.Errorf("that is more than %d", maxPerByte)
			}
		}
	}
}

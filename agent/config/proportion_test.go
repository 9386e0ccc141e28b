package config

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

var fileBytes = flag.Int("file-bytes", 32<<10, "size of the files of TestLoadingIsInProportionToTheFile")

// shape is a large file: item is repeated between head and tail, with its number in place of #.
type shape struct{ name, head, item, tail string }

func (s shape) text(size int) string {
	var b strings.Builder
	b.WriteString(s.head)
	for i := 0; b.Len() < size; i++ {
		address := fmt.Sprintf("10.%d.%d.%d", i>>16&255, i>>8&255, i&255)
		b.WriteString(strings.ReplaceAll(strings.ReplaceAll(s.item, "#", fmt.Sprint(i)), "IP", address))
	}
	return b.String() + s.tail
}

func largeShapes() []shape {
	shapes := []shape{
		{"short strings.hcl", `retry_join = [`, `"a",`, `]`},
		{"short strings.json", `{"retry_join": [`, `"a",`, `"a"]}`},
		{"numbers.hcl", `retry_join = [`, `1,`, `]`},
		{"numbers.json", `{"retry_join": [`, `1,`, `1]}`},
		{"numbers under an unknown key.hcl", `zzz = [`, `1,`, `]`},
		{"tags.hcl", `service { name = "web" tags = [`, `"t#",`, `] }`},
		{"repeated lists.hcl", ``, "retry_join = [\"a#\"]\n", ``},
		{"repeated values.hcl", ``, "node_name = \"a#\"\n", ``},
		{"repeated values.json", `{`, `"node_name": "a#",`, `"server": false}`},
		{"unknown keys.hcl", ``, "some_key_# = 1\n", ``},
		{"unknown keys.json", `{`, `"some_key_#": 1,`, `"server": false}`},
		{"unknown keys in a block.hcl", `telemetry {`, "some_key_# = 1\n", `}`},
		{"unknown keys in services.hcl", ``, "services { name = \"s#\" some_key_# = 1 }\n", ``},
		{"unknown keys in backup.hcl", `backup {`, "some_key_# = 1\n", `}`},
		{"unknown blocks.hcl", ``, "some_block_# { a = 1 }\n", ``},
		{"services.hcl", ``, "services { name = \"s#\" port = 80 check { ttl = \"1m\" } }\n", ``},
		{"services.json", `{"services": [`, `{"name": "s#", "port": 80, "check": {"ttl": "1m"}},`, `{"name": "a"}]}`},
		{"checks.hcl", ``, "checks { name = \"c#\" ttl = \"1m\" }\n", ``},
		{"watches.hcl", ``, "watches { type = \"key\" key = \"k#\" args = [\"true\"] }\n", ``},
		{"audit sinks.hcl", `audit { enabled = true `, "sink \"s#\" { type = \"file\" format = \"json\" path = \"/tmp/#.json\" }\n", `}`},
		{"metadata of the wrong type.hcl", `node_meta {`, "key# = []\n", `}`},
		{"deep blocks.hcl", ``, "zzz " + strings.Repeat("{ nested ", 29) + "{}" + strings.Repeat("}", 29) + "\n", ``},
		{"deep objects.json", `{"zzz": [`, strings.Repeat(`{"nested":`, 3000) + "1" + strings.Repeat("}", 3000) + ",", `1]}`},
		{"a long key with many children.hcl", strings.Repeat("z", *fileBytes/2) + " {", "key# = 1\n", `}`},
		{"a long string.hcl", `node_name = "`, `abcdefgh`, `"`},
		{"a long string.json", `{"node_name": "`, `abcdefgh`, `"}`},
		{"a long heredoc.hcl", "node_name = <<-END\n", " line #\n", "END\n"},
		{"a long key.hcl", ``, `word#_`, ` = 1`},
		{"comments.hcl", ``, "// comment\n", `server = false`},
		{"addresses in a string.hcl", `client_addr = "`, `IP `, `"`},
	}
	// Each list and each map of the schema.
	schema().walk(func(f *field) {
		parts := strings.Split(f.path, ".")
		head, tail := strings.Join(parts, " { "), strings.Repeat(" }", len(parts)-1)
		switch f.kind {
		case kindList, kindOneOrList:
			shapes = append(shapes, shape{f.path + ".hcl", head + " = [", `"IP",`, "]" + tail})
		case kindMap:
			shapes = append(shapes, shape{f.path + ".hcl", head + " {", "key# = \"IP\"\n", "}" + tail})
		}
	})
	return shapes
}

// The test counts all allocations, including garbage, so it also notices most kinds of repeated work. It is not parallel for that reason.
func TestLoadingIsInProportionToTheFile(t *testing.T) {
	if harness.Race {
		t.Skip("with the race detector, sync.Pool drops buffers, so allocations cannot be judged; make test-long runs it")
	}
	const maxPerByte = 300
	allocated := func(t *testing.T, name, text string) int {
		args := []string{"-data-dir", t.TempDir(), "-config-file", write(t, name, text)}
		return expect.Allocated(t, func() { loadArgs(t, testEnv(), args...) }) // some files are refused
	}
	for _, s := range largeShapes() {
		t.Run(s.name, func(t *testing.T) {
			// The difference leaves out what does not depend on the size.
			small, large := s.text(*fileBytes), s.text(2**fileBytes)
			forSmall := allocated(t, s.name, small)
			start := time.Now()
			perByte := (allocated(t, s.name, large) - forSmall) / (len(large) - len(small))
			t.Logf("%d bytes for each further byte; %d KiB take %v", perByte, len(large)>>10, time.Since(start).Round(time.Millisecond))
			if perByte > maxPerByte {
				t.Errorf("that is more than %d bytes", maxPerByte)
			}
		})
	}
}

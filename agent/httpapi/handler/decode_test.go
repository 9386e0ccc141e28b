package handler

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

// The memory for a body is reserved before it is decoded. So the estimate must not be less than what the body then takes,
// and not much more for an honest one.
func TestMemoryOfJSON(t *testing.T) {
	list := func(element string) string {
		return "[" + strings.TrimSuffix(strings.Repeat(element, unprivilegedBodyBytes/len(element)), ",") + "]"
	}
	var keys strings.Builder
	for n := range unprivilegedBodyBytes / 10 {
		fmt.Fprintf(&keys, `"%x":0,`, n)
	}
	for name, text := range map[string]string{
		"empty maps": list(`{},`), "maps": list(`{"":0},`), "nested maps": list(strings.Repeat(`{"":`, 31) + "0" + strings.Repeat("}", 31) + ","),
		"empty lists": list(`[],`), "lists": list(`[0],`), "nested lists": list(strings.Repeat("[", 31) + strings.Repeat("]", 31) + ","),
		"numbers": list(`0,`), "strings": list(`"a",`), "many keys": "{" + keys.String() + `"":0}`,
	} {
		b := []byte(text)
		before := expect.LiveHeap(t)
		v, err := ParseJSON(b)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got, estimate := expect.LiveHeap(t)-before, decodedSize(b); got > estimate {
			t.Errorf("%s: %d KiB, and the estimate is %d KiB", name, got>>10, estimate>>10)
		}
		runtime.KeepAlive(v)
		runtime.KeepAlive(b)
	}
	for name, text := range map[string]string{
		"a transaction": list(`{"KV":{"Verb":"set","Key":"app/config/name","Value":"` + strings.Repeat("dGVzdGRhdGFz", 300) + `","Flags":0}},`),
		"a report":      `{"Status":"passing","Output":"` + strings.Repeat("a line, and more\n", 10000) + `"}`,
	} {
		if estimate := decodedSize([]byte(text)); estimate > 16*len(text) {
			t.Errorf("%s: the estimate is %d times the size", name, estimate/len(text))
		}
	}
}

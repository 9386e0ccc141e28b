package config

import (
	"fmt"
	"strings"
	"testing"
)

// TestNoOutputHasAMisplacedSecret puts a secret where a value of another kind belongs.
func TestNoOutputHasAMisplacedSecret(t *testing.T) {
	const canary = "CANARY-7f3a"
	tried := 0
	schema().walk(func(f *field) {
		if f.kind == kindString || f.kind == kindSecret || f.kind == kindAny {
			return
		}
		values := []string{`"%s"`}
		switch f.kind {
		case kindList, kindObjects:
			values = append(values, `["%s"]`)
		case kindMap, kindObject:
			values = append(values, `{"a":"%s"}`)
		}
		for _, value := range values {
			text := fmt.Sprintf(value, canary)
			parts := strings.Split(f.path, ".")
			for i := len(parts) - 1; i >= 0; i-- {
				text = `{"` + parts[i] + `":` + text + `}`
			}
			tried++
			p, user := &problems{}, newObject(place{})
			p.mergeText(user, "a.json", "json", []byte(text))
			p.mergeText(user, "b.json", "json", []byte(`{"data_dir":"/x"}`))
			_, _ = p.finish(sources{user: user, env: testEnv()})
			if said := fmt.Sprint(p.found); strings.Contains(said, canary) {
				t.Errorf("%s: %s", text, said)
			}
		}
	})
	if tried < 300 {
		t.Errorf("only %d values", tried)
	}
}

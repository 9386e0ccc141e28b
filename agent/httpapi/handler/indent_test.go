package handler

import (
	"bytes"
	"encoding/json"
	"testing"
)

func FuzzIndenter(f *testing.F) {
	for _, seed := range []string{
		`true`, `""`, `{}`, `[[],{},[[]],[{}]]`, `{"a":[1,-2.5e3,null],"b":{"c":"{[,:\\\"]} "},"\\":"\\\\"}`, ` { "a" : [ ] }`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		var got, want bytes.Buffer
		if json.Indent(&want, bytes.TrimSpace(text), "", "    ") != nil || !json.Valid(text) {
			return
		}
		in := newIndenter(&got)
		for i := range text {
			in.Write(text[i : i+1])
		}
		in.finish()
		if got.String() != want.String()+"\n" {
			t.Errorf("got %s, want %s", &got, &want)
		}
	})
}

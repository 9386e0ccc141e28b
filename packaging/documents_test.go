package main

import "testing"

func TestRelink(t *testing.T) {
	names := []string{"README.md", "docs/README.md", "docs/topics/keys.md"}
	for text, want := range map[string]string{
		"[keys](docs/topics/keys.md#locks)":                 "[keys](topics/keys.md#locks)",
		"[`the manual`](docs/README.md)":                    "[`the manual`](manual.md)",
		"[a site](https://example.com/a.md), [here](#here)": "[a site](https://example.com/a.md), [here](#here)",
		"`call[T](arg)`, [manual](docs/README.md)":          "`call[T](arg)`, [manual](manual.md)",
		"```go\ncall[T](arg)\n```\n[a](docs/README.md)":     "```go\ncall[T](arg)\n```\n[a](manual.md)",
		"- item\n\n  ```go\n  call[T](arg)\n  ```":          "- item\n\n  ```go\n  call[T](arg)\n  ```",
	} {
		if got, err := relink("README.md", []byte(text), names); err != nil || string(got) != want {
			t.Errorf("%q: got %q and the error %v, want %q", text, got, err, want)
		}
	}
	if _, err := relink("README.md", []byte("[the tests](test/README.md)"), names); err == nil {
		t.Error("a link to a file that the release does not have is accepted")
	}
}

func TestDocumentsLinkOnlyToEachOther(t *testing.T) {
	if _, err := documents(); err != nil {
		t.Error(err)
	}
}

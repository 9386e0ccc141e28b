package redact_test

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire/redact"
)

func TestRedact(t *testing.T) {
	for _, secret := range []string{
		"c4a9a4b1-0d57-4e0f-9b7c-3f1d2e4b5a69", "C4A9A4B1-0D57-4E0F-9B7C-3F1D2E4B5A69", "c4a9a4b1-0d57-4e0f-9b7c-3f1d2e4b5a6",
		"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=", "cg8StVXbQJ0gPvMd9o7yrg==", "pUqJrVyVRj5j+iYEkM/tFQYfWyJIv4s3",
		"lictor-join-Zm9v_YmFy-YmF6", "eyJhbGciOiJub25lIn0.e30.c2ln", "c4a9a4b10d574e0f9b7c3f1d2e4b5a69",
	} {
		for _, around := range []string{"%s", `a == "%s"`, "web-%s.query.consul."} {
			got := redact.Text(strings.Replace(around, "%s", secret, 1))
			if !strings.Contains(got, "<hidden:") || strings.Contains(got, secret[:16]) || strings.Contains(got, secret[len(secret)-6:]) {
				t.Errorf("%s in %s: %s", secret, around, got)
			}
		}
		if got, want := redact.Text(secret), "<hidden:"+redact.Fingerprint(secret)+">"; got != want {
			t.Errorf("%s: %s, want %s", secret, got, want)
		}
	}
	for _, name := range []string{
		"", "app/production/database/replica2/address", "service/Payments/MaxConnections/v2", "web-5d8f7c9b6-x2x4q.default.svc.cluster.local",
		"Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36", "[2001:db8:85a3::8a2e:370:7334]:8301", "backup-2026-03-02T09-14-07Z.snap",
	} {
		if got := redact.Text(name); got != name {
			t.Errorf("%s: %s", name, got)
		}
		if n := testing.AllocsPerRun(10, func() { redact.Text(name) }); n > 0 { // the audit log does this for each request
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}

// The forms of secrets are searched by hand. Regular expressions say what they are.
func TestRedactFindsTheFormsOfSecrets(t *testing.T) {
	upper, lower, digit := regexp.MustCompile(`[A-Z]`), regexp.MustCompile(`[a-z]`), regexp.MustCompile(`[0-9]`)
	always := func(string) bool { return true }
	isRandom := func(part string) bool {
		mixed := min(len(upper.FindAllString(part, -1)), len(lower.FindAllString(part, -1)))
		if strings.HasSuffix(part, "=") {
			return mixed > 0
		}
		return mixed >= 6 && digit.MatchString(part)
	}
	forms := []struct {
		pattern *regexp.Regexp
		confirm func(string) bool
	}{
		{regexp.MustCompile(`lictor-join-[\w-]+|eyJ[\w-]+\.[\w.-]+`), always},
		{regexp.MustCompile(`(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{1,12}`), always},
		{regexp.MustCompile(`[A-Za-z0-9+/]{22,}={0,2}`), isRandom},
		{regexp.MustCompile(`[A-Za-z0-9]{24,}`), digit.MatchString},
	}
	pieces := strings.Fields(`c4a9a4b1-0d57-4e0f-9b7c- c4a9a4b1 3F1D2E -0d57 pUqJrVyVRj5 abcdefghijkl eyJ lictor-join- / + = . - _ 7 é`)
	random := rand.New(rand.NewPCG(1, 2))
	for range 3000 {
		var text string
		for len(text) < 90 {
			text += pieces[random.IntN(len(pieces))]
		}
		text += "-"
		var asked, wantAsked []string
		isSecret := func(part string) bool { return len(part)%3 > 0 }
		want := text
		for _, form := range forms {
			want = form.pattern.ReplaceAllStringFunc(want, func(part string) string {
				if !form.confirm(part) {
					return part
				}
				wantAsked = append(wantAsked, part)
				if !isSecret(part) {
					return part
				}
				return "<hidden:" + redact.Fingerprint(part) + ">"
			})
		}
		got := redact.TextIf(text, func(part string) bool {
			asked = append(asked, part)
			return isSecret(part)
		})
		if got != want || !slices.Equal(asked, wantAsked) {
			t.Fatalf("%s:\n got %s with the parts %q\nwant %s with the parts %q", text, got, asked, want, wantAsked)
		}
	}
}

package authority_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"lictor/agent/trust/authority"
)

func newToken(t *testing.T) (*authority.JoinToken, string) {
	t.Helper()
	token := authority.NewJoinToken(sha256.Sum256([]byte("CA")), "dc1", "consul")
	text, err := token.Text()
	if err != nil {
		t.Fatal(err)
	}
	return token, text
}

func TestJoinTokenText(t *testing.T) {
	t.Parallel()
	token, text := newToken(t)
	got, err := authority.ParseJoinToken(" " + text + "\n")
	if err != nil {
		t.Fatal(err)
	}
	if got.CAHash != token.CAHash || got.ID != token.ID || got.Datacenter != "dc1" || got.Domain != "consul" || string(got.Secret()) != string(token.Secret()) {
		t.Errorf("%+v, want %+v", got, token)
	}
	if other, _ := newToken(t); other.ID == token.ID || string(other.Secret()) == string(token.Secret()) {
		t.Error("two tokens have the same ID or secret")
	}
}

// A person copies the token. One wrong character must be noticed before it is sent.
func TestJoinTokenWithWrongCharacter(t *testing.T) {
	t.Parallel()
	_, text := newToken(t)
	for i := range text {
		for _, c := range "aB7-" {
			if rune(text[i]) == c {
				continue
			}
			if _, err := authority.ParseJoinToken(text[:i] + string(c) + text[i+1:]); err == nil {
				t.Errorf("accepted with a wrong character at %d", i)
			}
		}
		if _, err := authority.ParseJoinToken(text[:i]); err == nil {
			t.Errorf("accepted with only %d characters", i)
		}
	}
	if _, err := authority.ParseJoinToken(text + strings.Repeat("A", 1<<20)); err == nil {
		t.Error("accepted a token of a megabyte")
	}
}

// The secret is in no error, and in no log line that prints the token.
func TestJoinTokenDoesNotPrintItsSecret(t *testing.T) {
	t.Parallel()
	token, text := newToken(t)
	secret := string(token.Secret())
	for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
		printed := fmt.Sprintf(format, token)
		if strings.Contains(printed, secret) || strings.Contains(printed, fmt.Sprintf("%#v", token.Secret())) || strings.Contains(printed, text) {
			t.Errorf("%s prints the secret: %s", format, printed)
		}
	}
	_, err := authority.ParseJoinToken(text + "A")
	if err == nil || strings.Contains(err.Error(), text[len(text)-20:]) {
		t.Errorf("%v", err)
	}
}

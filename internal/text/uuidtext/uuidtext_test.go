package uuidtext_test

import (
	"regexp"
	"testing"
	"uuid"

	"lictor/internal/text/uuidtext"
)

func TestOnlyTheFormWithHyphensIsAUUID(t *testing.T) {
	const wrongLength, wrongForm = "uuid string is wrong length", "uuid is improperly formatted"
	for _, c := range []struct{ name, text, want string }{
		{"lower case", "f81d4fae-7dec-11d0-a765-00a0c91e6bf6", ""},
		{"upper case", "F81D4FAE-7DEC-11D0-A765-00A0C91E6BF6", ""},
		{"no version and no variant", "00000000-0000-0000-0000-000000000002", ""},
		{"all bits set", "ffffffff-ffff-ffff-ffff-ffffffffffff", ""},
		{"empty", "", wrongLength},
		{"braces", "{f81d4fae-7dec-11d0-a765-00a0c91e6bf6}", wrongLength},
		{"URN", "urn:uuid:f81d4fae-7dec-11d0-a765-00a0c91e6bf6", wrongLength},
		{"no hyphens", "f81d4fae7dec11d0a76500a0c91e6bf6", wrongLength},
		{"cut short", "f81d4fae-7dec-11d0-a765-00a0c91e6bf", wrongLength},
		{"line break", "f81d4fae-7dec-11d0-a765-00a0c91e6bf6\n", wrongLength},
		{"digits in place of hyphens", "f81d4fae07dec011d00a765000a0c91e6bf6", wrongForm},
		{"hyphen in the wrong place", "f81d4fa-e7dec-11d0-a765-00a0c91e6bf6", wrongForm},
		{"not hexadecimal", "f81d4fae-7dec-11d0-a765-00a0c91e6bfg", wrongForm},
		{"braces within the length", "{81d4fae-7dec-11d0-a765-00a0c91e6bf}", wrongForm},
	} {
		got := ""
		if err := uuidtext.Check(c.text); err != nil {
			got = err.Error()
		}
		if valid := uuidtext.Valid(c.text); got != c.want || valid != (c.want == "") {
			t.Errorf("%s: the error is %q, and Valid is %v; want the error %q", c.name, got, valid, c.want)
		}
	}
}

// Clients and Consul's agents expect this form of every ID that an agent generates.
func TestNewIDsAreInLowerCaseWithHyphens(t *testing.T) {
	form := regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
	if id := uuid.NewV4().String(); !form.MatchString(id) || !uuidtext.Valid(id) {
		t.Errorf("a new ID is %q", id)
	}
}

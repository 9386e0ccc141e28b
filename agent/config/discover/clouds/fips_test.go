package clouds

import (
	"crypto/sha1"
	"log"
	"strings"
	"testing"

	"lictor/agent/config/discover"
	"lictor/test/harness/expect"
)

// withSHA1 is a library that needs SHA-1, as that of Azure does for a certificate.
type withSHA1 struct{}

func (withSHA1) Addrs(map[string]string, *log.Logger) ([]string, error) {
	sha1.Sum(nil)
	return nil, nil
}

func TestCloudsInFIPSMode(t *testing.T) {
	expect.WithFIPSOnly(t, func(t *testing.T) {
		if _, err := discover.Parse("provider=aliyun"); err == nil || !strings.Contains(err.Error(), "FIPS 140-3") {
			t.Errorf("a cloud that always needs SHA-1: %v", err)
		}
		f, _ := finder(t, "provider=azure")
		f.provider = withSHA1{}
		if _, err := f.Addrs(t.Context()); err == nil || !strings.Contains(err.Error(), "SHA-1 is not allowed") {
			t.Errorf("credentials that need SHA-1: %v", err)
		}
	})
}

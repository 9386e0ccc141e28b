package histories

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// crashWithoutCAKey creates a cluster with two servers and a client. All crash before the second server has fetched the CA's key.
func crashWithoutCAKey(t *testing.T) (h *history, withKey, withoutKey *machine) {
	h = newHistory(t, 1, harness.WrongClocks(t))
	h.createWithAuthority(2)
	h.admit(asClient)
	h.awaitHonestMembers()
	for _, m := range h.members {
		h.stop(m, syscall.SIGKILL)
	}
	withKey, withoutKey = h.servers()[0], h.servers()[1]
	harness.Must(t, os.RemoveAll(filepath.Join(withoutKey.DataDir(), "authority", "ca-key.pem")))
	return h, withKey, withoutKey
}

// The machines stay off until their certificates have expired, and longer than an agent without a row could renew.
func TestExpiredServerWithoutTheCAKeyComesBack(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	h, _, _ := crashWithoutCAKey(t)
	h.ahead = 90 * day
	h.startAbsent()
}

// One server restarts alone, and so has no Raft state. Its certificate expires while it runs, before the other server is back.
func TestCertificateExpiresWhileServerAwaitsItsQuorum(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, firstHasKey := range map[string]bool{"with the CA's key": true, "without it": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h, withKey, first := crashWithoutCAKey(t)
			if firstHasKey {
				first = withKey
			}
			expiry := certificateExpiry(t, first)
			h.ahead = time.Until(expiry) - 10*time.Second
			h.start(first)
			time.Sleep(time.Until(expiry) - h.ahead + time.Second) // real time: the rest of the certificate's life
			h.startAbsent()
		})
	}
}

func certificateExpiry(t *testing.T, m *machine) time.Time {
	file, err := os.ReadFile(filepath.Join(m.DataDir(), "authority", "member.pem"))
	harness.Must(t, err)
	certs, err := tlsutil.ParseCertificates(file)
	harness.Must(t, err)
	return certs[0].NotAfter
}

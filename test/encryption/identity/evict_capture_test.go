package identity

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"lictor/test/harness"
)

// readsNothing records the gossip packets that the other agents send after the eviction, and checks that
// nothing that the thief or the machine has can open one of them. The cluster's new key opens them all.
//
// It tries the keyrings on all packets, and everything in a file that could be a key on one of them: all
// have the same key. It does not look at the TCP streams of gossip. They have the same keys as the packets.
func (th *thief) readsNothing(t *testing.T, others []*harness.Agent) {
	var mu sync.Mutex // guards packets
	packets := map[string][][]byte{}
	why := harness.ReadPackets(t, th.c, func(p *harness.Packet) {
		if p.UDP && p.Gossip() != "" {
			mu.Lock()
			defer mu.Unlock()
			from := p.From.Addr().String()
			packets[from] = append(packets[from], bytes.Clone(p.Payload))
		}
	})
	if why != "" {
		t.Skip(why)
	}
	var recorded [][]byte
	harness.Await(t, "packets of all agents that stay", func() error {
		mu.Lock()
		defer mu.Unlock()
		recorded = nil
		for _, a := range others {
			if len(packets[a.IP]) < 3 {
				return fmt.Errorf("%s has sent %d", a.Name, len(packets[a.IP]))
			}
			recorded = append(recorded, packets[a.IP]...)
		}
		return nil
	})
	newKey := keyring(t, others[0].DataDir())[0]
	old := slices.Concat(th.keys, keyring(t, th.from.DataDir()))
	for _, packet := range recorded {
		if !opens(packet, newKey) {
			t.Errorf("the cluster's new key does not open a packet: %x", packet)
		}
		if slices.ContainsFunc(old, func(key []byte) bool { return opens(packet, key) }) {
			t.Errorf("a key of the machine opens a packet: %x", packet)
		}
	}
	for dir, want := range map[string]bool{th.dir: false, th.from.DataDir(): false, others[1].DataDir(): true} {
		if file := fileThatOpens(t, dir, recorded[0]); (file != "") != want {
			t.Errorf("in %s, the file %q has a key that opens a packet", dir, file)
		}
	}
	t.Logf("%d packets", len(recorded))
}

// keyring returns the gossip keys in a data directory, the primary one first.
func keyring(t testing.TB, dir string) (list [][]byte) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, "serf", "local.keyring"))
	harness.Must(t, err)
	harness.Must(t, json.Unmarshal(b, &list)) // JSON has bytes in base64, too
	return list
}

// opens reports whether a key opens a packet in memberlist's format: the version (1 byte), the nonce (12)
// and the message, sealed with AES-GCM.
func opens(packet, key []byte) bool {
	block, err := aes.NewCipher(key)
	if err != nil {
		return false
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil || len(packet) == 0 {
		return false
	}
	_, err = aead.Open(nil, nil, packet[1:], nil)
	return err == nil
}

// fileThatOpens returns the first file in dir that has a key for the packet somewhere: as bytes, in base64
// or in hexadecimal digits. It returns "" if there is none.
func fileThatOpens(t testing.TB, dir string, packet []byte) (found string) {
	t.Helper()
	harness.WalkLive(t, dir, func(path string, d fs.DirEntry) error {
		if !d.Type().IsRegular() {
			return nil
		}
		b, err := os.ReadFile(path)
		if err == nil && hasKeyFor(packet, b) {
			found = path
			return fs.SkipAll
		}
		return err
	})
	return found
}

func hasKeyFor(packet, b []byte) bool {
	key := make([]byte, 64)
	for i := range b {
		for _, size := range []int{16, 24, 32} { // those of AES
			for _, form := range []struct {
				length int
				decode func(dst, src []byte) (int, error)
			}{
				{size, func(dst, src []byte) (int, error) { return copy(dst, src), nil }},
				{base64.StdEncoding.EncodedLen(size), base64.StdEncoding.Decode},
				{hex.EncodedLen(size), hex.Decode},
			} {
				if i+form.length > len(b) {
					continue
				}
				if n, err := form.decode(key, b[i:i+form.length]); err == nil && n == size && opens(packet, key[:n]) {
					return true
				}
			}
		}
	}
	return false
}

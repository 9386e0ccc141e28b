package buffer

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// Several users grow, fill and give back buffers of all sizes. None may see the bytes of another.
func TestBuffersKeepTheirContents(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	random := rand.New(source)
	var got, want [4][]byte
	for range 400 {
		i, n := random.IntN(len(got)), random.IntN(2<<random.IntN(22))
		if !bytes.Equal(got[i], want[i]) {
			t.Fatalf("a buffer of %d bytes has changed", len(want[i]))
		}
		if random.IntN(3) == 0 {
			got[i], want[i] = Shrink(got[i]), nil
		}
		had := len(got[i])
		got[i] = Grow(got[i], n)
		if size := cap(got[i]); size < had+n || isPooled(had+n) && size != SizeFor(had+n) {
			t.Fatalf("the buffer for %d bytes has %d", had+n, size)
		}
		got[i] = got[i][:had+n]
		source.Read(got[i][had:])
		want[i] = append(want[i], got[i][had:]...)
	}
}

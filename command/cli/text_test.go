package cli

import "testing"

func TestByteText(t *testing.T) {
	for n, want := range map[int]string{0: "0B", 344: "344B", 1024: "1KB", 1741: "1.7KB", 5 << 20: "5MB", 3 << 40: "3TB", 3 << 50: "3072TB"} {
		if got := ByteText(n); got != want {
			t.Errorf("%d is %s, want %s", n, got, want)
		}
	}
}

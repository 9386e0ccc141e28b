package tlsutil

import (
	"slices"
	"testing"
)

func TestCheckKeyType(t *testing.T) {
	for kind, valid := range map[string][]int{"": {0, 256, 384, 521}, "ec": {0, 256, 384, 521}, "rsa": {0, 2048, 3072, 4096}, "dsa": nil} {
		for _, bits := range []int{0, 224, 256, 384, 521, 1024, 2048, 3072, 4096} {
			if err := CheckKeyType(kind, bits); (err == nil) != slices.Contains(valid, bits) {
				t.Errorf("type %q with %d bits: %v", kind, bits, err)
			}
		}
	}
}

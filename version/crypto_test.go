package version

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestCryptoModule(t *testing.T) {
	toolchain := Cryptography{Module: "Go Cryptographic Module of " + runtime.Version()}
	for value, want := range map[string]Cryptography{
		"off":             toolchain,
		"latest":          toolchain,
		"v1.0.0-c2097c7c": {Module: "Go Cryptographic Module v1.0.0-c2097c7c", Frozen: true},
	} {
		if got := cryptoModule([]debug.BuildSetting{{Key: "GOOS", Value: "linux"}, {Key: "GOFIPS140", Value: value}}); got != want {
			t.Errorf("GOFIPS140=%s: %+v, want %+v", value, got, want)
		}
	}
}

package version

import (
	"crypto/fips140"
	"runtime"
	"runtime/debug"
)

// The modes of FIPS 140-3, named as in GODEBUG=fips140=MODE.
const (
	FIPSOff  = "off"
	FIPSOn   = "on"   // the module tests itself, and TLS uses approved algorithms only
	FIPSOnly = "only" // in addition, Go's library refuses every algorithm that is not approved
)

// Cryptography says which cryptographic module a program has, and in which mode it runs.
type Cryptography struct {
	Module string // name and version, for people
	Frozen bool   // the module is a fixed version, as submitted for validation, and not the toolchain's current one
	FIPS   string // FIPSOff, FIPSOn or FIPSOnly
}

// Crypto returns the module and the mode of this process. They do not change while it runs.
func Crypto() Cryptography {
	c := cryptoModule(buildInfo().Settings)
	switch {
	case enforced:
		c.FIPS = FIPSOnly
	case fips140.Enabled():
		c.FIPS = FIPSOn
	default:
		c.FIPS = FIPSOff
	}
	return c
}

// enforced is read once, because fips140.Enforced returns another value inside fips140.WithoutEnforcement.
var enforced = fips140.Enforced()

// cryptoModule names the cryptographic module. Only the build settings have the full version of a frozen module.
func cryptoModule(settings []debug.BuildSetting) Cryptography {
	const name = "Go Cryptographic Module "
	for _, s := range settings {
		if s.Key == "GOFIPS140" && s.Value != "off" && s.Value != "latest" {
			return Cryptography{Module: name + s.Value, Frozen: true}
		}
	}
	return Cryptography{Module: name + "of " + runtime.Version()}
}

// InFIPSMode reports whether the mode is FIPSOn or FIPSOnly.
func (c Cryptography) InFIPSMode() bool { return c.FIPS == FIPSOn || c.FIPS == FIPSOnly }

// String returns one line: "Go Cryptographic Module v1.0.0-c2097c7c, FIPS 140-3 mode on".
func (c Cryptography) String() string { return c.Module + ", FIPS 140-3 mode " + c.FIPS }

package tlsutil

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file turns the settings tls_ecdh_curves and require_post_quantum into the list of key exchanges that TLS may use.

// postQuantum are the hybrid key exchanges, which combine a classical one with ML-KEM. An attacker who records the
// traffic now cannot decrypt it later with a quantum computer.
var postQuantum = []tls.CurveID{tls.X25519MLKEM768, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024}

func isPostQuantum(id tls.CurveID) bool { return slices.Contains(postQuantum, id) }
func isClassical(id tls.CurveID) bool   { return !isPostQuantum(id) }

// IsPostQuantum reports whether a connection has a post-quantum key exchange.
func IsPostQuantum(cs *tls.ConnectionState) bool { return isPostQuantum(cs.CurveID) }

// configurableCurves are the key exchanges that tls_ecdh_curves may name.
var configurableCurves = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}

// curveNames returns key exchanges as tls_ecdh_curves writes them.
func curveNames(ids ...tls.CurveID) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = strings.Replace(id.String(), "CurveP", "P-", 1)
	}
	return strings.Join(names, ",")
}

// ParseCurves parses a value of tls_ecdh_curves: names separated by commas. It returns nil for "", which means the
// defaults of crypto/tls. The order of the names does not matter, because crypto/tls has its own order of preference.
func ParseCurves(text string) ([]tls.CurveID, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	var ids []tls.CurveID
	for name := range strings.SplitSeq(text, ",") {
		name = strings.TrimSpace(name)
		if i := slices.IndexFunc(configurableCurves, func(id tls.CurveID) bool { return curveNames(id) == name }); i >= 0 {
			ids = append(ids, configurableCurves[i])
		} else if name != "" {
			return nil, fmt.Errorf("contains the unknown curve %.64q: use one or more of %s", name, curveNames(configurableCurves...))
		}
	}
	if len(ids) == 0 {
		return nil, fmt.Errorf("lists no curve: use one or more of %s, or \"\" for the default", curveNames(configurableCurves...))
	}
	// Return the named curves in the order of configurableCurves, each of them once.
	return slices.DeleteFunc(slices.Clone(configurableCurves), func(id tls.CurveID) bool { return !slices.Contains(ids, id) }), nil
}

// CheckCurves returns an error if Curves contradicts another setting of s.
func (s Stanza) CheckCurves() error {
	minVersion, known := tlsVersions[s.MinVersion]
	switch {
	case len(s.Curves) == 0:
	case known && minVersion < tls.VersionTLS12:
		return fmt.Errorf("cannot be combined with tls_min_version = %s: raise that to TLSv1_2, or remove the curves", s.MinVersion)
	case s.RequirePostQuantum && !slices.ContainsFunc(s.Curves, isPostQuantum):
		return errors.New("contains no post-quantum key exchange, but require_post_quantum is true: add X25519MLKEM768, or turn that off")
	}
	return nil
}

// KeyExchanges returns the key exchanges that s permits, or nil for the defaults of crypto/tls, which begin with post-quantum
// ones. With RequirePostQuantum, it returns the post-quantum ones among Curves or, if Curves has none, all post-quantum ones.
func (s Stanza) KeyExchanges() []tls.CurveID {
	if !s.RequirePostQuantum {
		return slices.Clone(s.Curves)
	}
	if configured := slices.DeleteFunc(slices.Clone(s.Curves), isClassical); len(configured) > 0 {
		return configured
	}
	return slices.Clone(postQuantum)
}

// permitKeyExchanges sets the key exchanges of m to those of s. If all of them are post-quantum, it also raises the minimum
// version to TLS 1.3.
func (m *material) permitKeyExchanges(s Stanza) {
	m.keyExchanges = s.KeyExchanges()
	m.settings.Curves = curveNames(s.Curves...)
	if len(m.keyExchanges) > 0 {
		m.settings.OnlyPostQuantum = !slices.ContainsFunc(m.keyExchanges, isClassical)
		m.settings.OnlyClassical = !slices.ContainsFunc(m.keyExchanges, isPostQuantum)
	}
	if m.settings.OnlyPostQuantum {
		m.settings.MinVersion = tls.VersionTLS13 // TLS 1.2 has no such key exchange
	}
}

// checkKeyExchange returns an error if the settings do not permit the key exchange of cs.
func (m *material) checkKeyExchange(cs *tls.ConnectionState) error {
	if len(m.keyExchanges) == 0 || slices.Contains(m.keyExchanges, cs.CurveID) {
		return nil
	}
	setting := "tls_ecdh_curves is now " + m.settings.Curves
	if m.settings.RequirePostQuantum && !IsPostQuantum(cs) {
		setting = "require_post_quantum is now on"
	}
	reason := fmt.Sprintf("the connection uses the key exchange %s, but %s", curveNames(cs.CurveID), setting)
	return Diagnosis{KindVersion, reason, ""}.Err()
}

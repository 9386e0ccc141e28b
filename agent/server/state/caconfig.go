package state

import (
	"cmp"
	"strings"
	"time"
)

// This file reads lifetimes from Consul's configuration of its CA, which operators can change through Consul's API. That configuration is
// deleted with Consul's CA, because it may contain the private key. So LeafCertTTL, on which programs rely, is first copied to a note.

// CALifetime returns a duration in Consul's configuration of its CA, such as "IntermediateCertTTL", or 0.
func (s *Store) CALifetime(name string) time.Duration {
	return caLifetimeIn(tableConsul.get(s.read(nil), byPrefix, string(KindCAConfig)), name)
}

func caLifetimeIn(config *ConsulObject, name string) time.Duration {
	if config == nil {
		return 0
	}
	body, _ := config.Body.(map[string]any)
	settings, _ := body["Config"].(map[string]any)
	var lifetime time.Duration
	for key := range settings {
		if strings.EqualFold(key, name) { // Consul stores the keys as the operator has written them
			parsed, _ := time.ParseDuration(Text(settings, key))
			lifetime = max(lifetime, parsed, time.Duration(Number(settings, key)))
		}
	}
	return lifetime
}

// leafTTLNote is the note with the key LeafTTLKey.
type leafTTLNote struct{ LeafCertTTL time.Duration }

// defaultLeafTTL is in Consul's configuration if no operator has chosen a lifetime.
const defaultLeafTTL = 72 * time.Hour

// LeafTTL returns the LeafCertTTL that an operator has given to Consul, or 0. isNoted reports whether it will outlast Consul's CA.
func (s *Store) LeafTTL() (ttl time.Duration, isNoted bool) {
	tx := s.read(nil)
	noted := LeafTTLIn(metadata(tx, nil, LeafTTLKey))
	return cmp.Or(noted, LeafTTLIn(tableConsul.get(tx, byPrefix, string(KindCAConfig)))), noted != 0
}

// LeafTTLIn is like LeafTTL for one object, which may be nil, or of any kind.
func LeafTTLIn(obj *ConsulObject) time.Duration {
	switch {
	case obj == nil:
	case obj.MetadataKey() == LeafTTLKey:
		return readNote[leafTTLNote](obj).LeafCertTTL
	case obj.Kind == KindCAConfig:
		if ttl := caLifetimeIn(obj, "LeafCertTTL"); ttl != defaultLeafTTL {
			return ttl
		}
	}
	return 0
}

// LeafTTLChange returns the change that stores the note.
func LeafTTLChange(ttl time.Duration) MetadataChange { return noteChange(LeafTTLKey, leafTTLNote{ttl}) }

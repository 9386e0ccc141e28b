package authority

// This file is needed only while the leader runs an older release, which has no roster: see wire.AuthorityKeyReply.Keep.

// SetStandby keeps a CA that another server has sent in memory, as the standby CA. The arguments are those of Adopt. Until UseStandby
// is called, this server neither issues certificates with the standby CA nor exports it.
//
// The delay protects the new CA while a stolen server is evicted. As long as the old CA is trusted, the attacker can forge a
// certificate with the old key, and could use it to ask this server for the new key or for a new certificate.
func (a *Authority) SetStandby(id string, caPEM []byte) error {
	standby, err := parseReceived(id, caPEM)
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.standby = standby
	return nil
}

// HasStandby reports whether the standby CA has this ID.
func (a *Authority) HasStandby(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.standby != nil && a.standby.root.ID == id
}

// UseStandby makes the standby CA the current CA.
func (a *Authority) UseStandby() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.standby == nil {
		return ErrNoKey
	}
	return a.useLocked(a.standby)
}

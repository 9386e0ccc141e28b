package enroll

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"sync"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file stores the revocations that a member knows, for its next start.

// Verdict says what a member does with the revocations that a server offers.
type Verdict int

// The verdicts.
const (
	Accepted  Verdict = iota
	Postponed         // for a short time: see roster.ServerMayLag
	Refused           // until a statement covers them: see roster.Statement.AcceptsRevocations
)

// takingRevocations makes TakeRevocations atomic. A renewal and the answer to a query for the plan may come at the same moment.
var takingRevocations sync.Mutex

// TakeRevocations stores the revocations that a server at a statement offers, unless the stored ones must stay. statement may be nil.
// The verdict is Accepted even if the file could not be written.
func (a Agent) TakeRevocations(statement *roster.Statement, offered []*wire.Revocation) (Verdict, error) {
	takingRevocations.Lock()
	defer takingRevocations.Unlock()
	stored, _ := a.Revoked() // a damaged file is replaced
	if !statement.AcceptsRevocations(offered, stored) {
		return Refused, nil
	}
	// A server renews until its file agrees with its Raft state, so it must not hold on to the file.
	if !a.Server && roster.ServerMayLag(offered, stored, a.revocationsChangedAt()) {
		return Postponed, nil
	}
	return Accepted, a.writeRevocations(offered)
}

func (a Agent) writeRevocations(list []*wire.Revocation) error {
	text, err := json.Marshal(list)
	if err != nil {
		return err
	}
	return a.write(revokedName, text)
}

// revocationsChangedAt returns when the stored revocations last changed, or the zero time.
func (a Agent) revocationsChangedAt() time.Time {
	info, err := os.Stat(a.path(revokedName))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// Revoked returns the stored revocations.
func (a Agent) Revoked() (list []*wire.Revocation, err error) {
	b, err := os.ReadFile(a.path(revokedName))
	if errors.Is(err, fs.ErrNotExist) { // an earlier build has stored the membership
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &list)
	}
	return list, err
}

// revokedCheck returns a function that reports whether a stored revocation applies to a certificate. Renew checks the server's
// certificate with it. A server that the operator has evicted may still run, and would give the agent the old CA and old revocations back.
func (a Agent) revokedCheck() func(*x509.Certificate) bool {
	list, err := a.Revoked()
	if err != nil { // a damaged file must not stop the renewal that replaces it
		list = nil
	}
	return authority.Revoked(list, a.Datacenter, a.Domain)
}

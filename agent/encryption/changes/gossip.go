package changes

import (
	"fmt"

	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Pool is the change of one pool's encryption by a reload.
type Pool struct {
	*gossip.Change
	Kind          gossip.Kind
	KeyIsClusters bool // the operator has not set encrypt, and needs no advice about it
}

// Describe adds to the report what has changed.
func (c Pool) Describe(rep *wire.ReloadReport) {
	name := "gossip " + c.Kind.String()
	addPosture(rep, name, c.From, c.To)
	if c.To == tlsutil.Plain && c.From != c.To {
		rep.Warnings = append(rep.Warnings, fmt.Sprintf("%s%s: %s -> %s", SecurityLowered, name, c.From, c.To))
	}
	if !c.KeyIsClusters {
		rep.Warnings = append(rep.Warnings, c.Notes()...)
	}
}

package roster

import (
	"testing"
	"time"

	"lictor/rpc/wire"
)

// An invitation is no membership. It ends by the age of the roster, whatever the limit for members is, and whoever has its name.
func TestInvitationEnds(t *testing.T) {
	for _, limit := range []time.Duration{0, 720 * time.Hour} {
		for _, isAway := range []bool{false, true} {
			row, age := *Invitation("web", "key", nil, false), time.Duration(0)
			for keep := true; keep && age < 1000*time.Hour; {
				if IsMember(&row, nil) {
					t.Fatal("its holder may renew")
				}
				age += time.Hour
				row, keep = Age(row, isAway, age, limit)
			}
			if age <= wire.AdoptionPeriod || age > wire.AdoptionPeriod+2*time.Hour {
				t.Errorf("limit %s, away: %t: it has ended after %s", limit, isAway, age)
			}
		}
	}
}

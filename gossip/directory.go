package gossip

import (
	"net/netip"
	"sync"
	"time"
)

// directory finds members by address. It is asked for each packet and stream, also of
// strangers. To read all members each time would be too slow, so it keeps a copy. It
// spends at most a tenth of its time on reading them.
type directory struct {
	members func() []Member
	keyOf   func(Member) string // nil: nobody announces a key

	mu   sync.Mutex // guards the fields below
	at   map[netip.Addr]listing
	next time.Time // when the list may be read again
}

// listing is what is known of the member at an address.
type listing struct{ name, key string }

// find returns the member at addr. present is true if there is one or more; its name and
// the fingerprint of the key that it announces are "" if there is more than one.
func (d *directory) find(addr netip.Addr) (_ listing, present bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now := time.Now(); !now.Before(d.next) {
		d.at = map[netip.Addr]listing{}
		for _, m := range d.members() {
			at, l := addrPort(&m).Addr(), listing{name: m.Name}
			if d.keyOf != nil {
				l.key = d.keyOf(m)
			}
			if _, several := d.at[at]; several {
				l = listing{}
			}
			d.at[at] = l
		}
		end := time.Now()
		d.next = end.Add(9 * end.Sub(now))
	}
	l, present := d.at[addr]
	return l, present
}

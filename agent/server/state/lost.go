package state

import (
	"encoding/json"

	"lictor/rpc/wire"
)

// lostKey is the key of the metadata that has the lost servers. It is a kept object, and so needs no new format: every
// release that reads format 2 keeps it.
const lostKey = LictorPrefix + "lost/servers"

// Lost is what the leader has noted about lost servers.
type Lost struct {
	wire.Losses
	// Voters has the IDs of the servers that cannot take the place of a lost one: they had a vote at the time of the loss,
	// or have taken a place since.
	Voters []string
}

// Lost returns the lost servers, which the caller may change. A change of them also changes the index of FailingChecks.
func (s *Store) Lost() (l Lost) {
	if k := get[ConsulObject](s.read(nil), tableConsul, byID, string(KindMetadata), lostKey); k != nil {
		body, _ := k.Body.(map[string]any)
		if json.Unmarshal([]byte(Text(body, "Value")), &l) != nil {
			l = Lost{} // the next loss replaces it
		}
	}
	return l
}

// Change returns the change that stores l.
func (l Lost) Change() MetadataChange {
	if len(l.Servers) == 0 {
		return MetadataChange{Key: lostKey}
	}
	value, _ := json.Marshal(l) // it has only texts and numbers
	return MetadataChange{lostKey, value}
}

// IsLost reports whether k has the lost servers.
func IsLost(k *ConsulObject) bool { return k.Kind == KindMetadata && k.Key == lostKey }

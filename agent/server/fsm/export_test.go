package fsm

import "fmt"

// Encode returns the entry of format 1 for a request.
func Encode(t MessageType, msg any) ([]byte, error) {
	p, err := one(encodeFirst(t, msg))
	if err != nil {
		return nil, err
	}
	return p.Entries[0], nil
}

// EncodeFamily returns the entry in the family's format for a request that is not about own data.
func EncodeFamily(t MessageType, msg any) ([]byte, error) {
	if t.LeaderDecides() {
		return nil, fmt.Errorf("type %d is about own data", t)
	}
	body, err := bodyOf(t, msg)
	if err != nil {
		return nil, err
	}
	p, err := one(encodeFamily(t, body))
	if err != nil {
		return nil, err
	}
	return p.Entries[0], nil
}

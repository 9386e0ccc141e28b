package fsm

import "fmt"

// EncodeFormat1 returns the entry of format 1 for a request.
func EncodeFormat1(t MessageType, msg any) ([]byte, error) { return encodeWith(encodeFormat1, t, msg) }

// EncodeFormat2 returns the entry of format 2 for a request that the leader does not decide.
func EncodeFormat2(t MessageType, msg any) ([]byte, error) {
	if t.LeaderDecides() {
		return nil, fmt.Errorf("the leader decides type %d", t)
	}
	return encodeWith(encodeEntry, t, msg)
}

func encodeWith(encode func(MessageType, any) ([]byte, error), t MessageType, msg any) ([]byte, error) {
	body, err := bodyOf(t, msg)
	if err != nil {
		return nil, err
	}
	p, err := oneEntry(encode(t, body))
	if err != nil {
		return nil, err
	}
	return p.Entries[0], nil
}

// RequestTypes returns all types for which Encode takes requests.
func RequestTypes() (types []MessageType) {
	for t, row := range entryTypes {
		if row.source != noRequest {
			types = append(types, t)
		}
	}
	return types
}

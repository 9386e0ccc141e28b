package cluster

import (
	"encoding/json"
	"testing"

	"lictor/rpc/wire"
)

func TestAppendEvent(t *testing.T) {
	for _, e := range []wire.UserEvent{
		{},
		{Payload: []byte{}},
		{ID: "1", Name: "<é>\xff", Payload: []byte("\x00\xff"), NodeFilter: "n", ServiceFilter: "s", TagFilter: `\d`, Version: 1, LTime: 1 << 63},
	} {
		want, err := json.Marshal(e)
		if got := appendEvent(nil, e); err != nil || string(got) != string(want) {
			t.Errorf("got %s, want %s %v", got, want, err)
		}
	}
}

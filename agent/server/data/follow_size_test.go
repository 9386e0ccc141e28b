package data

import (
	"fmt"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A change of a node changes all its instances, and the event for each repeats the node.
func TestChangesThatAreTooLargeAreNotEncoded(t *testing.T) {
	node := &wire.Node{Node: "n", TaggedAddresses: map[string]string{"a": strings.Repeat("x", 400<<10)}}
	current := &revision{index: 2}
	for i := range 500 {
		current.nodes = append(current.nodes, wire.CheckServiceNode{Node: node, Service: &wire.NodeService{ID: fmt.Sprint(i)}})
	}
	var changes []byte
	allocated := expect.Allocated(t, func() { changes = current.changesSince(&revision{index: 1}) })
	if mib := allocated >> 20; changes != nil || mib > 50 {
		t.Errorf("the message has %d bytes, and has allocated %d MiB", len(changes), mib)
	}
}

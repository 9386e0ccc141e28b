package data

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"lictor/rpc/wire"
)

// A change of a node changes all its instances, and the event for each repeats the node.
func TestChangesThatAreTooLargeAreNotEncoded(t *testing.T) {
	node := &wire.Node{Node: "n", TaggedAddresses: map[string]string{"a": strings.Repeat("x", 400<<10)}}
	current := &revision{index: 2}
	for i := range 500 {
		current.nodes = append(current.nodes, wire.CheckServiceNode{Node: node, Service: &wire.NodeService{ID: fmt.Sprint(i)}})
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	changes := current.changesSince(&revision{index: 1})
	runtime.ReadMemStats(&after)
	if mib := (after.TotalAlloc - before.TotalAlloc) >> 20; changes != nil || mib > 50 {
		t.Errorf("the message has %d bytes, and has allocated %d MiB", len(changes), mib)
	}
}

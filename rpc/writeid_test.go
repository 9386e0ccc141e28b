package rpc

import (
	"testing"

	"lictor/rpc/wire"
)

func TestAServerTakesTheIDOrDoesNotKnowTheMethod(t *testing.T) {
	t.Parallel()
	id := WriteID{Key: [16]byte{1}, Secret: [16]byte{2}, After: 3, Datacenter: "dc4", InDoubt: true}
	for method, facts := range wire.Methods {
		serviceMethod, encoded := EncodeWriteID(method, &id)
		if _, known := wire.Methods[serviceMethod]; known {
			t.Errorf("a server without IDs would run %s", serviceMethod)
		}
		name, got := DecodeWriteID(serviceMethod, encoded)
		if taken := got != nil && *got == id; taken != facts.TakesWriteID || taken != (name == method) {
			t.Errorf("%s is read as %s, %+v", method, name, got)
		}
		if name, _ := DecodeWriteID(serviceMethod, encoded[:datacenterAt-1]); name == method {
			t.Errorf("%s runs with a truncated ID", method)
		}
	}
}

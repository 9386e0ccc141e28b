package localrpc

import "testing"

// The body of a failed command is an empty map, and not msgpack's nil.
func TestFailedVerificationOfAnotherDatacenterHasABody(t *testing.T) {
	t.Parallel()
	c := dialRaw(t, "unix", startUnix(t, Config{Backend: newFake(t)}))
	c.handshake()
	c.send(&requestHeader{Command: cmdVerify, Seq: 2}, &verifyRequest{Datacenter: "unreachable"})
	if head := c.answer(nil); head.Error == "" {
		t.Fatal("the answer has no error")
	}
	const emptyMap = 0x80
	if body, err := c.br.ReadByte(); err != nil || body != emptyMap {
		t.Errorf("the body begins with %#x: %v", body, err)
	}
}

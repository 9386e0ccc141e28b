package container

import "testing"

func TestDefaultRoutes(t *testing.T) {
	const table = `Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
eth0	000011AC	00000000	0001	0	0	0	0000FFFF	0	0	0
eth1	00000000	0A00000A	0003	0	0	0	00000000	0	0	0
`
	if got := defaultRoutes(table); got != "default via 10.0.0.10 dev eth1\n" {
		t.Errorf("got %q", got)
	}
}

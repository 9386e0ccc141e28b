//go:build linux && mixes

package mixes

import (
	"hash/crc32"

	"lictor/test/harness/expect"
)

// load is a kind of work. Its size is the number of callers, unless its line says otherwise.
type load struct {
	name string
	plan func(r *run, size int) callers
}

var (
	keyWatches     = load{"key watches", watchKeys}
	serviceWatches = load{"service watches", watchServices}
	http2Watches   = load{"watches over HTTP/2", watchKeysOverHTTP2}
	cachedServices = load{"?cached services", readCached}
	serviceNames   = load{"DNS names", resolveServices}
	missingNames   = load{"missing names", resolveMissing}
	queries        = load{"prepared queries", resolveQueries}
	reverseLookups = load{"reverse lookups", resolveAddresses}
	slowRecursor   = load{"slow recursor", askSlowDomain}              // questions per second
	deadDomain     = load{"names beside a dead domain", askDeadDomain} // questions per second for the dead domain
	slowReaders    = load{"slow readers", readSlowly}
	largeBodies    = load{"large bodies", sendBodies}
	http2Bodies    = load{"large bodies over HTTP/2", sendBodiesOverHTTP2}
	largeState     = load{"MiB of state", fillState} // MiB
)

var (
	small    = resources{mib: 256, files: 16384}
	medium   = resources{mib: 512, files: 16384}
	large    = resources{mib: 4096, files: 16384}
	fewFiles = resources{mib: 4096, files: 1024}
)

// mix is a set of loads that run at once. They start in the order of parts.
type mix struct {
	name     string
	machines pair
	fault    func(*run) // may be nil
	parts    []part
}

// part is a load with the range of its size.
type part struct {
	load
	least, most int
}

var mixes = []mix{
	{"small-client", pair{server: large, client: small}, nil, []part{
		{serviceNames, 100, 300}, {keyWatches, 900, 1200}, {serviceWatches, 200, 400}, {http2Watches, 100, 300},
	}},
	{"small-server", pair{server: small, client: large}, nil, []part{
		{cachedServices, 1100, 1300}, {serviceNames, 1000, 1200}, {missingNames, 100, 300}, {keyWatches, 50, 200}, {serviceWatches, 50, 200},
	}},
	{"full-server", pair{server: small, client: medium}, nil, []part{
		{largeState, 130, 160}, {cachedServices, 100, 200}, {keyWatches, 200, 400}, {largeBodies, 2, 4},
	}},
	{"downloads", pair{server: medium, client: small}, nil, []part{
		{keyWatches, 50, 100}, {slowReaders, 5, 6}, {largeBodies, 2, 4},
	}},
	{"uploads", pair{server: large, client: small}, nil, []part{
		{http2Watches, 100, 200}, {largeBodies, 5, 10}, {http2Bodies, 150, 200},
	}},
	{"recursor", pair{server: fewFiles, client: fewFiles}, nil, []part{
		{serviceNames, 100, 300}, {keyWatches, 50, 150}, {slowRecursor, 10, 30}, {deadDomain, 55, 75},
	}},
	{"out-of-files", pair{server: fewFiles, client: fewFiles}, nil, []part{
		{cachedServices, 200, 400}, {http2Watches, 200, 400}, {keyWatches, 1100, 1400},
	}},
	{"frozen-server", pair{server: medium, client: medium}, freezeServer, []part{
		{cachedServices, 400, 700}, {serviceNames, 400, 700}, {missingNames, 100, 300}, {queries, 30, 80}, {reverseLookups, 30, 80},
		{serviceWatches, 100, 300},
	}},
	{"restart", pair{server: medium, client: medium}, restartUnderLimits, []part{
		{cachedServices, 300, 400}, {serviceNames, 300, 400}, {queries, 10, 30}, {keyWatches, 50, 100}, {serviceWatches, 50, 100},
	}},
	// A small server refuses much of the load, and so protects its client.
	{"everything-on-a-client", pair{server: large, client: small}, nil, everything},
	{"everything", pair{server: small, client: small}, freezeServer, everything},
}

// shortMixes run with -short. Together they include each load, each fault and each kind of machine.
var shortMixes = []string{"small-client", "small-server", "recursor", "frozen-server", "restart", "everything-on-a-client"}

// everything has each kind of load, and is too much for a small machine.
var everything = []part{
	{largeState, 20, 40}, {cachedServices, 1000, 1500}, {serviceNames, 1000, 1500}, {missingNames, 500, 1000}, {queries, 50, 100},
	{reverseLookups, 50, 100}, {http2Watches, 2000, 2500}, {serviceWatches, 400, 600}, {keyWatches, 1500, 2000},
	{slowRecursor, 50, 100}, {deadDomain, 200, 300}, {slowReaders, 6, 10}, {largeBodies, 30, 50}, {http2Bodies, 30, 50},
}

// sizes returns the size of each part. They depend only on the seed and the mix, so that a mix can be repeated alone.
func (m mix) sizes() (sizes []int) {
	random := expect.Random(*seed ^ uint64(crc32.ChecksumIEEE([]byte(m.name))))
	for _, p := range m.parts {
		sizes = append(sizes, p.least+random.IntN(p.most-p.least+1))
	}
	return sizes
}

// Package codectest has the hostile messages with which the tests of the codec, the server and the client are seeded.
package codectest

import "bytes"

// PingHeader is the header of a first request for Status.Ping, as Consul writes it: sorted keys, and strings in the old raw format.
const PingHeader = "\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping"

// Hostile returns messages that declare more than they have, or are no messages.
func Hostile() [][]byte {
	huge := []byte{0x3b, 0x9a, 0xca, 0x00} // 1,000,000,000
	method := append([]byte{0x82}, "\xadServiceMethod"...)
	seeds := [][]byte{
		append(append(bytes.Clone(method), 0xdb), huge...), // the header of CVE-2026-87106
		[]byte(PingHeader),
		append([]byte(PingHeader), 0x80),
		bytes.Repeat([]byte{0x91}, 10000), // nested
		bytes.Repeat([]byte{0x81}, 10000), // maps as keys of maps
		{0xc1},
		{},
	}
	for c := range 256 { // each format byte, in header and in body, with the largest length
		most := append([]byte{byte(c)}, 0xff, 0xff, 0xff, 0xff)
		seeds = append(seeds, most, append([]byte(PingHeader), most...))
	}
	return seeds
}

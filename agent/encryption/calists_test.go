package encryption_test

import (
	"fmt"
	"slices"
	"testing"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

func TestLongCAListsAreRestored(t *testing.T) {
	var bundle []string
	for i := range 150 {
		bundle = append(bundle, fmt.Sprintf("%016x", i))
	}
	report := &wire.EncryptionReport{
		LAN: wire.EncryptionGossip{Posture: "plain"}, RPC: wire.EncryptionRPC{Posture: "strict"}, Trusts: bundle, ConfiguredCAs: bundle[1:],
	}
	if encryption.BoundLocal(report); len(report.Trusts) != len(bundle) {
		t.Fatalf("a report over RPC has %d CAs", len(report.Trusts))
	}
	answer, err := encryption.Encode(report)
	if err != nil {
		t.Fatal(err)
	}
	reversed := slices.Clone(bundle)
	slices.Reverse(reversed)
	for name, c := range map[string]struct {
		known              *wire.EncryptionReport
		trusts, configured int
	}{
		"its stored report":        {report, 150, 149},
		"the same CAs elsewhere":   {&wire.EncryptionReport{LocalCAs: reversed}, 150, 0},
		"a report with another CA": {&wire.EncryptionReport{Trusts: append(slices.Clone(bundle), "ffffffffffffffff")}, 0, 0},
		"no report":                {},
	} {
		received, err := encryption.Decode(answer)
		if err != nil {
			t.Fatal(err)
		}
		row := wire.EncryptionRow{Certificate: "client", Report: received}
		encryption.RestoreCALists(&row, c.known)
		if len(row.Trusts) != c.trusts || len(row.Report.ConfiguredCAs) != c.configured || (row.TrustsCA(bundle[0]) == nil) != (c.trusts == 0) {
			t.Errorf("%s: %d trusted and %d configured CAs", name, len(row.Trusts), len(row.Report.ConfiguredCAs))
		}
	}
}

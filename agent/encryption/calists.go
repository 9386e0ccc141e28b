package encryption

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// A ca_file may be the bundle of a distribution, with far more CAs than fit into the answer to a gossip query. A part of a list would look
// complete, so the answer has the hash of the list instead. The receiver usually knows a list with that hash: its own, or the one that the
// agent has reported over RPC. Otherwise the agent's CAs are unknown.

const (
	maxCAsInAnswer = 8
	maxCAsInReport = 512 // keeps a report within the size of a request
)

// caLists returns the lists of CAs in a report, in the order of EncryptionReport.CAListHashes.
func caLists(r *wire.EncryptionReport) []*[]string {
	return []*[]string{&r.Trusts, &r.ClientCAs, &r.ConfiguredCAs, &r.LocalCAs}
}

func hashOfCAs(list []string) string {
	sum := sha256.Sum256([]byte(strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), " ")))
	return hex.EncodeToString(sum[:8])
}

// hashLongCALists replaces each list of more than limit CAs with its hash.
func hashLongCALists(r *wire.EncryptionReport, limit int) {
	lists := caLists(r)
	hashes := make([]string, len(lists))
	copy(hashes, r.CAListHashes)
	for i, list := range lists {
		if len(*list) > limit {
			*list, hashes[i] = nil, hashOfCAs(*list)
		}
	}
	r.CAListHashes = nil
	if slices.Max(hashes) != "" {
		r.CAListHashes = hashes
	}
}

// RestoreCALists fills in the lists of CAs that the report in a row has only as hashes, as far as the report known contains them. known
// may be nil, and may be from any agent.
func RestoreCALists(row *wire.EncryptionRow, known *wire.EncryptionReport) {
	if row.Report == nil || row.Report.CAListHashes == nil || known == nil {
		return
	}
	byHash := map[string][]string{}
	for _, list := range caLists(known) {
		byHash[hashOfCAs(*list)] = *list
	}
	report := *row.Report // other rows may share the original
	for i, list := range caLists(&report) {
		if *list == nil && i < len(report.CAListHashes) {
			*list = byHash[report.CAListHashes[i]]
		}
	}
	row.Report, row.Trusts = &report, report.Trusts
}

package encryption

import "lictor/rpc/wire"

const AnswerGap = answerGap

var (
	Apart        = isPartition
	BoundLocal   = func(r *wire.EncryptionReport) { shortenReport(r, maxLocalText, maxLocalText, maxCAsInReport) }
	CountRPC     = countRPC
	ReportGossip = reportGossip
	Seen         = lastSeen
)

// SendWith replaces the gossip query for reports.
func (g *Gatherer) SendWith(send sendQuery) { g.send = send }

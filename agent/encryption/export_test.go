package encryption

import "lictor/rpc/wire"

const AnswerGap = answerGap

var (
	Apart        = apart
	Outdated     = outdated
	RPCTroubles  = rpcTroubles
	BoundLocal   = func(r *wire.EncryptionReport) { bound(r, maxLocalText, maxLocalText) }
	CountRPC     = countRPC
	ReportGossip = reportGossip
	Seen         = seen
)

// SendWith replaces the gossip query for reports.
func (g *Gatherer) SendWith(send sendQuery) { g.send = send }

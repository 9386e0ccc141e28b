package encryption

import "lictor/rpc/wire"

var (
	Apart        = apart
	BoundLocal   = func(r *wire.EncryptionReport) { bound(r, maxLocalText, maxLocalText) }
	CountRPC     = countRPC
	ReportGossip = reportGossip
	Seen         = seen
)

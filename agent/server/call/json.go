package call

import (
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// asJSON returns what a server sends for a reply: the JSON of the HTTP API if the caller wants it (wire.QueryOptions.WantJSON), and
// otherwise the reply. One JSON encoding costs much less than a msgpack encoding here, and a decoding and a JSON encoding at the caller.
//
// This is the last step of a call, so queries, permissions and filters work on objects, and a blocking query encodes only its final result.
// A forwarded request keeps the option. Its reply may then contain JSON already.
func asJSON(method string, args, reply any) any {
	req, isRead := args.(wire.ReadRequest)
	if !isRead || !req.Options().WantJSON {
		return reply
	}
	form, hasForm := apijson.Forms[method]
	if !hasForm {
		return reply
	}
	meta := reply.(apijson.Reply).Meta()
	if meta.JSON == nil {
		document := form.Document(req, reply.(apijson.Reply))
		if !document.SuitsServers() {
			return reply
		}
		meta.JSON = &wire.JSON{Text: document}
	}
	return meta
}

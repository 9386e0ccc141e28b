package call

import (
	"errors"

	"lictor/internal/apijson"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// sendReply sends the JSON of the HTTP API if the caller wants it (wire.QueryOptions.WantJSON), and otherwise the objects of the reply.
// One JSON encoding costs much less than a msgpack encoding here, and a decoding and a JSON encoding at the caller.
//
// This is the last step of a call, so queries, permissions and filters work on objects, and a blocking query encodes only its final result.
// A forwarded request keeps the option. Its reply may then contain JSON already.
func sendReply(c *rpcserver.Call, method string, args, reply any) error {
	req, isRead := args.(wire.ReadRequest)
	form, hasForm := apijson.Forms[method]
	if !isRead || !hasForm || !req.Options().WantJSON {
		return c.Reply(reply)
	}
	meta := reply.(apijson.Reply).Meta()
	if meta.JSON != nil {
		return c.Reply(meta)
	}
	if document := form.Document(req, reply.(apijson.Reply)); document.SuitsServers() {
		meta.JSON = &wire.JSON{Text: document}
		if err := c.Reply(meta); !errors.Is(err, wire.ErrResponseTooLarge) {
			return err
		}
		meta.JSON = nil // the objects may be smaller
	}
	return c.Reply(reply)
}

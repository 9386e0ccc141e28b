package access

import (
	"net/http"

	"lictor/agent/httpapi/handler"
)

// API has the handlers. Set its fields before the first request, and never change them.
type API struct {
	Servers *handler.Servers
	// FromOperator reports whether root or the agent's own user has sent a request from this machine.
	FromOperator func(*http.Request) bool
}

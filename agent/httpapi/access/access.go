// Package access has the HTTP handlers under /v1/acl: tokens, policies, roles, auth methods, binding rules and logins. The servers check
// all values, and decide what the caller's token permits. Only the templated policies are answered by this agent.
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

package httpapi

import (
	"errors"
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/agent/services/checks"
	"lictor/internal/peercred"
	"lictor/tlsutil"
)

// This file decides whether a caller may use a route, by the caller's user, machine and certificate. The check applies with and without
// ACLs, and to the web pages and the local RPC too. rights.go has the second check, which looks at the ACL token.

// accessRule says who may use a route. With ACLs, a caller whom the rule refuses is still let in if it sends a token with the permission for
// the route: see acceptToken. API.table shows the same rules as a table.
type accessRule uint8

// Over HTTPS, all these values but authority permit every caller. On a unix socket, the user in the setting unix_sockets counts as
// root. So do the members of the group in that setting, except on the routes for which concernsSecrets is true. Every user of this
// machine may use a route for which isOpenOnNetwork is true.
const (
	_ accessRule = iota // a route with this zero value is a bug, and nobody may use that route
	// anyone permits every caller that the listener's address and allow_write_http_from let in.
	anyone
	// operators permits everybody once the operator has opened the API to other machines, whose users are unknown. Until then it
	// permits, over plain HTTP, only root and the agent's own user, if the system can identify them.
	operators
	// operatorWrites means anyone for GET and operators for other methods.
	operatorWrites
	// secrets permits, over plain HTTP, only root and the agent's own user on this machine. Other machines are refused, because the
	// answer would cross the network in plaintext.
	secrets
	// authority permits, over plain HTTP, only root and the agent's own user on this machine. Over HTTPS, it requires the certificate
	// of a server or an operator, because whoever can create a join token can become a server.
	authority
	// localUsers permits, over plain HTTP, every user of this machine. Other machines are refused, because the answer would cross the
	// network in plaintext.
	localUsers
)

// isControl reports whether other machines may use a restricted route over plain HTTP.
func (need accessRule) isControl() bool { return need == operators || need == operatorWrites }

// isOpen reports whether a method of a route is open to anyone.
func (row route) isOpen(method string) bool {
	return row.access == anyone || row.access == operatorWrites && method == http.MethodGet
}

// checkAccess returns an error if the route's access does not allow the request.
func (a *API) checkAccess(r *http.Request, row *compiledRoute, sent handler.Credential) error {
	if row.isOpen(r.Method) {
		return nil
	}
	err := a.accessRefusal(r, row, sent)
	if err != nil && a.logLimit.Allow("access", r.RemoteAddr) {
		a.log.Warn("request refused", "method", r.Method, "path", a.loggedPath(r.URL), "from", r.RemoteAddr, "reason", err)
	}
	return err
}

// errFromHealthCheck refuses a request that a health check of an agent has sent: see accessRefusal.
var errFromHealthCheck = handler.Errorf(http.StatusForbidden, "Permission denied: a health check may not use this path")

// checkedPageKey marks the context of a page that a health check has requested.
type checkedPageKey struct{}

// fromHealthCheck reports whether a health check has sent a request, itself or through a page.
func fromHealthCheck(r *http.Request) bool {
	return len(r.Header[checks.Mark]) > 0 || r.Context().Value(checkedPageKey{}) != nil
}

// errNoAccessRule refuses a request if the table of routes does not say who may send it.
var errNoAccessRule = handler.Errorf(http.StatusForbidden, "Permission denied")

// accessRefusal returns why the caller may not use a route that is not open to anyone, or nil if the caller may.
func (a *API) accessRefusal(r *http.Request, row *compiledRoute, sent handler.Credential) error {
	if row.access == 0 {
		return errNoAccessRule
	}
	// Anyone may register a health check. The agent sends the request of the check as its
	// own user and with its own certificate, and the check's output would show the
	// answer.
	if fromHealthCheck(r) {
		return errFromHealthCheck
	}
	if a.isCrossSite(r) { // GET is refused too, because response_headers may let other sites read answers
		return errOtherSite
	}
	if err := a.refuseCaller(r, row); err != nil {
		return a.acceptToken(r, row, sent, err)
	}
	return nil
}

// crossesNetworkInPlaintext reports whether a request has come over plain HTTP from another machine.
func crossesNetworkInPlaintext(r *http.Request) bool {
	conn, isPlainHTTP := listener.PlainConn(r)
	return isPlainHTTP && errors.Is(peercred.Identify(conn.Conn).Unknown, peercred.ErrRemotePeer)
}

// refuseCaller returns an error if the user, the machine or the certificate of a caller does not satisfy the access of a route.
func (a *API) refuseCaller(r *http.Request, row *compiledRoute) error {
	conn, isPlainHTTP := listener.PlainConn(r)
	if !isPlainHTTP { // the request has come over HTTPS, or from a watch that runs inside this agent
		if row.access == authority {
			return a.requireServerOrOperatorCert(r)
		}
		return nil
	}
	return a.refuseUser(a.cfg.SocketOwners.Identify(conn.Conn), row.route, r.Method)
}

// concernsSecrets reports whether a route that is not open to anyone can give out or change a gossip key, the key of a CA, or a token.
func concernsSecrets(row route) bool {
	switch row.path {
	case rotateKeyPath, securePath: // both can create a gossip key
		return true
	case snapshotPath: // a restore can replace the tokens
		return true
	}
	return row.access == secrets || row.access == authority
}

// refuseUser is the part of refuseCaller for plain HTTP.
func (a *API) refuseUser(user peercred.User, row route, method string) error {
	need := row.access
	if errors.Is(user.Unknown, peercred.ErrRemotePeer) {
		return refuseOtherMachine(need)
	}
	systemHidesUsers := errors.Is(user.Unknown, peercred.ErrNoLookup) // a refusal would then hit the administrators too
	switch {
	case user.Operator, need == localUsers, a.isOpenOnNetwork(need, method):
		return nil
	case systemHidesUsers && need.isControl():
		return nil
	case user.InSocketGroup && !concernsSecrets(row):
		return nil
	case user.InSocketGroup:
		return handler.Errorf(http.StatusForbidden, "Permission denied: the group in unix_sockets cannot read or change keys and tokens. "+
			"Run the command as root, as the agent's own user, or as the user in unix_sockets")
	}
	return errOnlyOperators(user)
}

// refuseOtherMachine returns an error if the answer of a restricted route must not cross the network in plaintext.
func refuseOtherMachine(need accessRule) error {
	switch {
	case need.isControl():
		return nil
	case need == localUsers:
		return handler.Errorf(http.StatusForbidden, "Permission denied: private keys are not sent over the network in plaintext. "+
			"Use HTTPS, or send the request to an agent on the same machine")
	}
	return handler.Errorf(http.StatusForbidden, "Permission denied: gossip keys and join tokens are not sent over the network in plaintext. "+
		"Use HTTPS, or send the request from the agent's own machine")
}

// errOnlyOperators returns the refusal of a user of this machine who is not an operator.
func errOnlyOperators(user peercred.User) error {
	if user.Unknown != nil {
		return handler.Errorf(http.StatusForbidden, "Permission denied: only root and the agent's own user can do this, "+
			"and the caller's user is unknown: %s. Use HTTPS or a unix:// socket", user.Unknown)
	}
	return handler.Errorf(http.StatusForbidden, "Permission denied: only root and the agent's own user can do this, not %s. "+
		"Use HTTPS, or run the command as root", user.Name)
}

// requireServerOrOperatorCert returns an error unless the certificate of an HTTPS client has the role of a server of this datacenter or
// of an operator. The servers have the same rule for RPC.
func (a *API) requireServerOrOperatorCert(r *http.Request) error {
	var id tlsutil.Identity
	if r.TLS != nil {
		id = a.cfg.TLS.Identify(r.TLS)
	}
	if id.Role == tlsutil.RoleServer || id.Role == tlsutil.RoleCLI {
		return nil
	}
	return handler.Errorf(http.StatusForbidden, "Permission denied: over HTTPS this needs an operator certificate "+
		"(lictor tls cert create -cli), and tls.https.verify_incoming on the agent. Or run the command on the server's own machine")
}

// fromOperator reports whether an operator of this machine has sent a request. A health check does not count as an operator: the agent
// sends its requests, and anybody may register a check.
func (a *API) fromOperator(r *http.Request) bool {
	if fromHealthCheck(r) || a.isCrossSite(r) {
		return false
	}
	c := listener.ConnOf(r)
	return c != nil && peercred.Identify(c.Conn).Operator
}

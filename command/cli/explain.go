package cli

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/localrpc"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file turns errors of connections and of the HTTP API into messages that tell the user what to do.

// advice is an error message for people: what happened and, on the next line, what to do. Invocation.Fail prints an advice
// in place of the whole message. The text of err is not printed.
type advice struct {
	happened, toDo string
	err            error
}

func (a *advice) Error() string { return strings.TrimSpace(a.happened + "\n" + a.toDo) }
func (a *advice) Unwrap() error { return a.err }

func advise(err error, happened, toDo string) error { return &advice{happened, toDo, err} }

// adviceIn returns the first advice among the errors in args, or nil if there is none. A cancelled context counts as the
// advice "Interrupted."
func adviceIn(args ...any) *advice {
	for _, arg := range args {
		err, ok := arg.(error)
		if !ok {
			continue
		}
		if a, ok := errors.AsType[*advice](err); ok {
			return a
		}
		if errors.Is(err, context.Canceled) {
			return &advice{happened: "Interrupted.", err: err}
		}
	}
	return nil
}

// HasAdvice reports whether Invocation.Fail would print an advice in place of err, as it does if the agent does not answer.
func HasAdvice(err error) bool { return adviceIn(err) != nil }

// These phrases tell the user how to select another agent. They end a sentence.
const (
	httpAddressHint   = "set its address with -http-addr or LICTOR_HTTP_ADDR"
	bothAddressesHint = "set its address: -http-addr or LICTOR_HTTP_ADDR for its HTTP API, -rpc-addr or LICTOR_RPC_ADDR for its local RPC"
)

// unreachable explains why no agent could be reached at addr.
func unreachable(addr, addressHint string, err error) *advice {
	a := &advice{happened: fmt.Sprintf("Cannot connect to an agent at %s: %s.", addr, cause(err)),
		toDo: "Start the agent, or " + addressHint + ".", err: err}
	if errors.Is(err, fs.ErrPermission) {
		a.happened = fmt.Sprintf("This user cannot access %s: permission denied.", addr)
		a.toDo = "Run the command as the agent's user or as root, or give other users access with unix_sockets in the agent's " +
			"configuration."
	}
	return a
}

// Errors that are recognized by their text, in addition to those of package wire.
const (
	errWantsHTTPS wire.Error = "Client sent an HTTP request to an HTTPS server"
	errNotHTTP    wire.Error = "malformed HTTP"
	errNoRoute    wire.Error = "Invalid URL path: not a recognized HTTP API endpoint"
	errLeaderCall wire.Error = "rpc error making call: rpc: " // followed by the reason why a call to the leader failed
	errDial       wire.Error = "dial tcp"
)

// IsKind reports whether err has the text of kind. An agent sends only the text of an error.
func IsKind(err error, kind wire.Error) bool { return err != nil && wire.Error(err.Error()).Is(kind) }

func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// speaksNoHTTP reports whether the peer of a request has closed the connection, or has answered in another protocol.
func speaksNoHTTP(err error) bool {
	if _, ok := errors.AsType[*url.Error](err); !ok {
		return false
	}
	return errors.Is(err, io.EOF) || IsKind(err, errNotHTTP)
}

// cause returns why a connection failed, without the addresses that the errors of the libraries repeat.
func cause(err error) string {
	var dns *net.DNSError
	var call *os.SyscallError
	var timeout interface{ Timeout() bool }
	switch {
	case errors.As(err, &dns) && dns.IsNotFound:
		return fmt.Sprintf("host %q was not found", dns.Name)
	case errors.As(err, &timeout) && timeout.Timeout():
		return "the connection timed out"
	case errors.As(err, &call):
		return call.Err.Error()
	}
	return err.Error()
}

// explainRPC explains why the local RPC at addr could not be used.
func explainRPC(addr string, err error) error {
	toDo := "The local RPC is on port " + defaultRPCPort + " by default. For the HTTP API, use -http-addr."
	switch _, isRemote := errors.AsType[localrpc.RemoteError](err); {
	case isDialError(err):
		return unreachable(addr, bothAddressesHint, err)
	case isRemote:
		return err
	case errors.Is(err, localrpc.ErrProtocol):
		return advise(err, addr+" is not the local RPC of an agent.", toDo)
	}
	return advise(err, addr+" closed the connection, or is not the local RPC of an agent.", toDo)
}

// Explain replaces an error of the HTTP API with an advice if it recognizes the cause. Other errors keep their text, and
// may get a hint about the token. Explain returns err unchanged if h is nil, or if err is already explained.
func (h *HTTPClient) Explain(err error) error {
	var hostnameErr x509.HostnameError
	var certErr x509.CertificateInvalidError
	var op *net.OpError
	switch {
	case err == nil, h == nil:
		return err
	// The client has never had a connection. h.Err says why, and Consul's package api does not always wrap it in err.
	case h.Err != nil:
		return h.Err
	case errors.As(err, new(*advice)), errors.As(err, new(explained)):
		return err
	case isDialError(err):
		addr := h.Addr
		if errors.As(err, &op) && op.Addr != nil && op.Net == "tcp" {
			if _, port, _ := net.SplitHostPort(op.Addr.String()); !strings.Contains(addr, ":"+port) {
				addr += " port " + port // the default port of http:// or https://
			}
		}
		if h.rpcTried != "" {
			addr += " (HTTP API) or " + h.rpcTried + " (local RPC)"
		}
		return unreachable(addr, h.addressHint, err)
	case errors.As(err, &hostnameErr):
		addName := "-additional-dnsname="
		if net.ParseIP(hostnameErr.Host) != nil {
			addName = "-additional-ipaddress="
		}
		return advise(err, fmt.Sprintf("The agent's %s.", strings.TrimPrefix(hostnameErr.Error(), "x509: ")),
			"Set -tls-server-name to a name in the certificate. Or give the agent a new certificate and reload it: "+
				Program+" tls cert create -server "+addName+shell.Word(hostnameErr.Host)+" (-client for a client agent).")
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return advise(err, fmt.Sprintf("The certificate of the agent at %s is signed by an unknown CA.%s", h.Addr, unusedPEMNote(h.unusedPEM)),
			"Specify that CA's certificate file with -ca-file or LICTOR_CACERT.")
	case errors.As(err, &certErr) && certErr.Cert != nil && certErr.Cert.IsCA:
		return advise(err,
			fmt.Sprintf("A CA of the agent at %s is not valid: %s.", h.Addr, strings.TrimPrefix(certErr.Error(), "x509: ")),
			"If -ca-file is up to date, run "+Program+" validate on the agent's machine to see what to do.")
	case errors.As(err, &certErr):
		return advise(err,
			fmt.Sprintf("The certificate of the agent at %s is not valid: %s.", h.Addr, strings.TrimPrefix(certErr.Error(), "x509: ")),
			"If it has expired, renew it with "+Program+" tls cert renew, and run "+Program+" reload on the agent's machine.")
	case errors.Is(err, http.ErrSchemeMismatch):
		return advise(err, fmt.Sprintf("The agent serves plain HTTP at %s, not HTTPS.", h.Addr),
			"Use an http:// address, and unset LICTOR_HTTP_SSL and CONSUL_HTTP_SSL.")
	case IsKind(err, errWantsHTTPS):
		return advise(err, fmt.Sprintf("The agent serves HTTPS at %s, not plain HTTP.", h.Addr),
			"Use an https:// address, and specify the CA with -ca-file.")
	// crypto/tls reports an alert from the peer as a "remote error".
	case errors.As(err, &op) && op.Op == "remote error":
		return advise(err, fmt.Sprintf("The agent at %s refused the connection: %s.%s", h.Addr, op.Err, unusedPEMNote(h.unusedPEM)),
			"If it has verify_incoming set, pass a certificate signed by its CA with -client-cert and -client-key.")
	case IsKind(err, errNoRoute):
		return advise(err,
			fmt.Sprintf("The agent at %s does not support this feature: it runs Consul, or an older version of Lictor.", h.Addr),
			"Connect to another agent with -http-addr. If servers still run Consul, run "+Program+" takeover first.")
	case speaksNoHTTP(err):
		return h.wrongAddressAdvice(err)
	}
	if why := h.whyNoLeader(err); why != "" {
		return &advice{happened: why, err: err}
	}
	if hint := h.tokenHint(err); hint != "" {
		return explained{fmt.Errorf("%w\n%s", err, hint)}
	}
	return explained{err}
}

// explained marks an error to which Explain must add nothing.
type explained struct{ error }

func (e explained) Unwrap() error { return e.error }

// AsExplained marks err, so that Invocation.Fail prints it without an advice or a hint.
func AsExplained(err error) error { return explained{err} }

// Reason is like Explain, but shortens an error response of the API to its body, without the HTTP status.
func (in *Invocation) Reason(err error) error {
	if explanation := in.API().Explain(err); adviceIn(explanation) != nil {
		return explanation
	}
	if status, ok := errors.AsType[api.StatusError](err); ok && status.Body != "" {
		err = errors.New(status.Body)
	}
	return explained{err}
}

// StatusCode returns the HTTP status of the answer that has caused err, or 0.
func StatusCode(err error) int {
	status, _ := errors.AsType[api.StatusError](err)
	return status.Code
}

// tokenHint returns what the user can do about an error that concerns the token, or "". The hint follows the error and does
// not replace it, because scripts search for the text of the error.
func (h *HTTPClient) tokenHint(err error) string {
	status, _ := errors.AsType[api.StatusError](err)
	isUnknownToken := strings.TrimPrefix(status.Body, "rpc error making call: ") == string(wire.ErrACLNotFound)
	switch {
	case status.Body == string(wire.ErrACLDisabled):
		return "To turn on access control, set acl.enabled in the configuration of all agents."
	case status.Code != http.StatusForbidden:
		return ""
	case isUnknownToken && h.TokenFrom == "":
		return "You did not specify a token, and the agent's default token does not exist or has expired."
	case isUnknownToken:
		return "The token from " + h.TokenFrom + " does not exist or has expired."
	case !wire.Error(status.Body).Is(wire.ErrPermissionDenied):
		return ""
	case h.TokenFrom == "":
		return "Specify a token with -token-file or LICTOR_HTTP_TOKEN_FILE."
	}
	return "The command used the token from " + h.TokenFrom + "."
}

package httpapi

import (
	"errors"
	"net/http"
	"net/url"
	"strings"

	"lictor/agent/httpapi/handler"
	"lictor/internal/limit"
)

// This file reads the parameters and the token of a request.

// parsed has the parameters and the token of a request. If the query string is invalid, no token is taken from it.
type parsed struct {
	q                  handler.Params
	credential         handler.Credential
	badQuery, badToken error
	done               bool // parse has set the other fields
}

// parse reads the parameters and the token of a request once, so the audit log names the token with which the request runs.
func (a *API) parse(w *timedWriter, r *http.Request) *parsed {
	p := &w.sent
	if !p.done {
		p.q, p.badQuery = parseParams(r.URL.RawQuery)
		p.credential, p.badToken = a.credentialOf(r, p.q)
		p.done = true
	}
	return p
}

// maxParams is the maximum number of parameters in a request.
const maxParams = 256

var errManyParams = limit.URLParameters.Errorf("more than %d parameters; send several requests", maxParams)

// parseParams parses a query string. Unlike net/url, it returns an error if any parameter
// is invalid, and does not skip it.
func parseParams(raw string) (handler.Params, error) {
	if raw == "" {
		return nil, nil
	}
	p := make(handler.Params, 0, min(strings.Count(raw, "&")+1, maxParams))
	for raw != "" {
		var pair string
		pair, raw, _ = strings.Cut(raw, "&")
		if pair == "" {
			continue
		}
		if strings.Contains(pair, ";") {
			return nil, errors.New("a semicolon is not a valid separator; write it as %3B")
		}
		if len(p) == maxParams {
			return nil, errManyParams
		}
		name, value, _ := strings.Cut(pair, "=")
		name, err := url.QueryUnescape(name)
		if err != nil {
			return nil, err
		}
		value, err = url.QueryUnescape(value)
		if err != nil {
			return nil, err
		}
		p = append(p, handler.Param{Name: name, Value: value})
	}
	return p, nil
}

// These are the texts that clients of Consul look for in the refusal of a namespace or a partition.
const (
	noNamespaces = "Namespaces are a Consul Enterprise feature"
	noPartitions = "Partitions are a Consul Enterprise feature"
)

// refuseUnsupported returns an error if the request names a namespace, partition, peer or
// sameness group. This agent has only the default namespace and partition, and ignoring
// the parameter would return other data than the client has asked for.
func refuseUnsupported(p handler.Params, h http.Header) error {
	for _, row := range [...]struct{ header, reason string }{{"X-Consul-Namespace", noNamespaces}, {"X-Consul-Partition", noPartitions}} {
		if v := h[row.header]; len(v) > 0 && v[0] != "" && v[0] != "default" {
			return handler.Errorf(http.StatusBadRequest, "Invalid header %s: %s", row.header, row.reason)
		}
	}
	for i := range p {
		v := p[i].Value
		if v == "" {
			continue
		}
		switch p[i].Name {
		case "ns", "namespace":
			if v != "default" {
				return handler.Errorf(http.StatusBadRequest, "Invalid query parameter: %q - %s", p[i].Name, noNamespaces)
			}
		case "partition", "ap":
			if v != "default" {
				return handler.Errorf(http.StatusBadRequest, "Invalid query parameter: %q - %s", p[i].Name, noPartitions)
			}
		case "peer", "sg", "sameness-group":
			return handler.Errorf(http.StatusBadRequest, "Invalid query parameter: %q: this agent has no cluster peering", p[i].Name)
		}
	}
	return nil
}

const (
	tokenHeader = "X-Consul-Token"
	tokenParam  = "token"
)

// credentialOf returns the token of a request: from ?token, X-Consul-Token or Authorization, in this order, or else this agent's
// default token.
//
// The first source that has a token decides, even if that token is wrong. Two different tokens in one source are an error, because
// a proxy on the way may have checked the other token.
func (a *API) credentialOf(r *http.Request, q handler.Params) (handler.Credential, error) {
	secret, err := onlyToken("?token", q.All(tokenParam))
	if secret != "" && a.logLimit.Allow("token in a URL", r.RemoteAddr) {
		a.log.Warn("a request has its token in the URL, where proxies and browsers may store it: send it in the X-Consul-Token header",
			"from", r.RemoteAddr, "path", a.loggedPath(r.URL))
	}
	if secret == "" && err == nil {
		secret, err = headerToken(r.Header)
	}
	if secret != "" || err != nil {
		return handler.Credential{Secret: secret}, err
	}
	return a.env.DefaultCredential(), nil
}

// headerToken returns the token in X-Consul-Token or else in Authorization, or "" if there is none.
func headerToken(h http.Header) (string, error) {
	if secret, err := onlyToken(tokenHeader, h[tokenHeader]); secret != "" || err != nil {
		return secret, err
	}
	return onlyToken("Authorization", bearers(h["Authorization"]))
}

// onlyToken returns the token in a list, or "" if there is none. It returns an error if there
// are two different ones.
func onlyToken(source string, list []string) (found string, err error) {
	for _, t := range list {
		switch {
		case t == "" || t == found:
		case found != "":
			return "", handler.Errorf(http.StatusBadRequest, "The request contains two different tokens in %s", source)
		default:
			found = t
		}
	}
	return found, nil
}

// bearers returns the tokens in Authorization headers. Other schemes have none.
func bearers(headers []string) []string {
	var found []string
	for _, h := range headers {
		scheme, t, _ := strings.Cut(strings.TrimSpace(h), " ")
		if strings.EqualFold(scheme, "bearer") {
			found = append(found, strings.TrimSpace(t))
		}
	}
	return found
}

package httpapi

import (
	"net/url"
	"strings"

	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// This file decides what the log shows of a URL. People take the secret of a token for its ID, misspell a path or a
// parameter, or use a program for an older release of Consul, whose paths have secrets.

// publicParams are the parameters whose values the log shows.
var publicParams = func() map[string]bool {
	public := map[string]bool{}
	for _, name := range strings.Fields(`acl acquire address allow-lower-security authmethod cached cas connect consistent datacenter dc delete enable
		expanded filter flags format global hash id index key keys lan leader limit live local-only logjson loglevel max_stale merge-central-config
		name near node node-meta ns page partition passing pem policy pretty prune q raw recurse relay-factor release replace-existing-checks role
		segment separator service servicename stale status tag wait wan`) {
		public[name] = true
	}
	return public
}()

// isPublicParam reports whether the log may show the value of a parameter. A filter can compare secrets.
func isPublicParam(path, name string) bool {
	return publicParams[name] && (name != "filter" || !strings.Contains(path, "/acl/"))
}

// loggedPath returns the path of a URL for the log, without what may be a secret.
func (a *API) loggedPath(u *url.URL) string {
	public := a.publicPath(u.Path)
	if public == u.Path {
		return readable(u.EscapedPath())
	}
	return readable((&url.URL{Path: public}).EscapedPath())
}

// loggedURL is like loggedPath, with the parameters.
func (a *API) loggedURL(u *url.URL) string {
	if u.RawQuery == "" {
		return a.loggedPath(u)
	}
	q := u.Query()
	for name, values := range q {
		for i, value := range values {
			values[i] = hideStrayToken(value)
		}
		if !isPublicParam(u.Path, name) {
			q[name] = []string{wire.HiddenToken}
		}
	}
	return readable(a.loggedPath(u) + "?" + q.Encode())
}

// publicPath replaces what may be a secret in a path.
func (a *API) publicPath(path string) string {
	path = hideStrayToken(path)
	row := a.router.find(path)
	if row == nil {
		if page := a.isPage(path); page && strings.HasPrefix(path, a.cfg.PagesPath+"access/") {
			return hideAfter(path, strings.Count(a.cfg.PagesPath, "/")+1)
		} else if page || strings.HasPrefix(path, debugPath) {
			return path
		}
		return hideAfter(path, 2)
	}
	name := strings.TrimPrefix(path, row.path)
	switch row.path {
	case tokenPath:
		if name != tokenSelf {
			return row.path + wire.HiddenToken
		}
	case agentTokenPath:
		if tokens.ParseSlot(name) == "" {
			return row.path + wire.HiddenToken
		}
	case joinPath:
		if strings.Contains(name, "=") || strings.Contains(name, wire.JoinTokenPrefix) { // a query for a cloud may have credentials
			return row.path + wire.HiddenToken
		}
	case joinTokenPath:
		return row.path + wire.HiddenToken
	case queryPath: // whoever knows the ID of a query without a name may use it
		id, action, _ := strings.Cut(strings.TrimLeft(name, "./"), "/")
		if mayBeID(id) {
			return row.path + wire.HiddenToken + strings.TrimSuffix("/"+action, "/")
		}
	}
	return path
}

// hideStrayToken hides a token in a path or a value. It gets there if a script appends it to a URL with the wrong one of ? and &.
func hideStrayToken(text string) string {
	if !strings.Contains(text, "=") {
		return text
	}
	for _, mark := range []string{"?token=", "&token="} {
		if before, _, found := strings.Cut(text, mark); found {
			text = before + mark + wire.HiddenToken
		}
	}
	return text
}

// hideAfter hides what follows the first parts of a path.
func hideAfter(path string, parts int) string {
	end := 0
	for range parts + 1 {
		i := strings.IndexByte(path[end:], '/')
		if i < 0 {
			return path
		}
		end += i + 1
	}
	return path[:end] + wire.HiddenToken
}

// mayBeID reports whether a text can be a UUID or a part of one.
func mayBeID(text string) bool {
	return len(text) >= 8 && strings.Trim(text, "0123456789abcdefABCDEF-") == ""
}

// readable returns a part of a URL as the log has it: not too long, and with HiddenToken as people know it.
func readable(s string) string {
	s = strings.ReplaceAll(s, url.QueryEscape(wire.HiddenToken), wire.HiddenToken)
	return s[:min(len(s), 512)]
}

package httpapi

import (
	"cmp"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/access"
	"lictor/agent/httpapi/handler"
	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file decides what the logs show of a URL. Secrets get into URLs by mistake: people confuse the secret of a token with its
// accessor ID, search for a secret, misspell a path or a parameter, or use a program for Consul's legacy ACL API, whose paths
// contain secrets. In the names below, "public" means that possible secrets are hidden.

// paramKind says which values of a parameter the logs show.
type paramKind uint8

const (
	unknownParam paramKind = iota // neither the name nor the value, because somebody may have left out "token=", which makes the secret the name
	textParam                     // only the name, because the value is free text
	plainParam                    // the value if it is a number, a duration or a boolean
	nameParam                     // the value, which is a name, without the parts that have the form of a secret
)

// loggedParams has the parameters of the API and of the pages.
var loggedParams = func() map[string]paramKind {
	kinds := map[string]paramKind{}
	for kind, names := range map[paramKind]string{
		textParam: `filter node-meta note q reason token`,
		plainParam: `allow-lower-security cached cas connect consistent delete edit enable expanded flags global index keys lan leader limit
			live local-only logjson max_stale merge-central-config new page passing pem pretty prune raw recurse relay-factor
			replace-existing-checks stale wait wan`,
		nameParam: `acl acquire address authmethod by datacenter dc destination format hash id key loglevel name near node ns partition
			policy release resource role segment separator seperator service servicename source status tag without`,
	} {
		for _, name := range strings.Fields(names) {
			kinds[name] = kind
		}
	}
	return kinds
}()

var plainValue = regexp.MustCompile(`^(?i:true|false|t|f|[0-9]{0,20}|([0-9.]{1,12}(ns|us|µs|ms|s|m|h)){1,4})$`)

// Longer texts are cut before they are searched for secrets.
const (
	maxLoggedValue = 256
	maxLoggedURL   = 512
)

func clip(text string, limit int) string { return text[:min(len(text), limit)] }

// publicParams returns the parameters with possible secrets hidden. If a name occurs twice, it keeps the first.
func publicParams(q handler.Params) (list []audit.Param) {
	for _, p := range q {
		kind := loggedParams[p.Name]
		if kind == unknownParam {
			p.Name = wire.HiddenToken
		}
		if !slices.ContainsFunc(list, func(have audit.Param) bool { return have.Name == p.Name }) {
			list = append(list, audit.Param{Name: p.Name, Value: publicValue(kind, clip(p.Value, maxLoggedValue))})
		}
	}
	return list
}

func publicValue(kind paramKind, value string) string {
	switch {
	case value == "", kind == plainParam && plainValue.MatchString(value):
		return value
	case kind != nameParam:
		return wire.HiddenToken
	}
	value = hideStrayToken(value)
	// If a client has not escaped a key in base64, each "+" of the key has become a space. Undo that, so that the key is recognized.
	written := strings.ReplaceAll(value, " ", "+")
	if public := redact.Text(written); public != written {
		return public
	}
	return value
}

// loggedMethod returns the method of a request for the log. A client may send any word.
func loggedMethod(r *http.Request) string { return handler.LoggedWord(r.Method) }

// loggedPath returns the path of a URL for the log, without what may be a secret.
func (a *API) loggedPath(u *url.URL) string {
	route, name := a.splitPath(u.Path)
	return readable((&url.URL{Path: route + redact.Text(clip(name, maxLoggedURL))}).EscapedPath())
}

// loggedURL is like loggedPath, with the parameters.
func (a *API) loggedURL(u *url.URL) string {
	q, _ := parseParams(u.RawQuery) // an invalid query is left out of the log
	text, separator := a.loggedPath(u), "?"
	for _, p := range publicParams(q) {
		text += separator + p.Name + "=" + url.QueryEscape(p.Value)
		separator = "&"
	}
	return readable(text)
}

// splitPath splits a path into the route, which this program has defined, and the name, which the client has chosen. It hides the
// name where a secret is likely. The caller must still pass the name to redact.Text.
func (a *API) splitPath(path string) (route, name string) {
	path = hideStrayToken(path)
	row := a.router.find(path)
	switch {
	case row != nil:
		return row.path, publicName(row.path, strings.TrimPrefix(path, row.path))
	case a.isPage(path):
		return a.cfg.PagesPath, publicPageName(strings.TrimPrefix(path, a.cfg.PagesPath))
	case strings.HasPrefix(path, debugPath):
		return "", path
	}
	return "", hideAfter(path, 2) // an unknown path, such as /v1/acl/info/SECRET, becomes /v1/acl/<hidden>
}

// publicPageName hides the parts of a web page's path that may be the secret of a token.
func publicPageName(name string) string {
	if strings.HasPrefix(name, "access/") { // access/tokens/ID becomes access/tokens/<hidden>
		name = strings.TrimPrefix(hideAfter("/"+name, 2), "/")
	}
	// Consul's pages have paths like dc1/acls/SECRET. Below keys/, "acls" is only the name of a folder.
	if before, _, found := strings.Cut(name, "/acls/"); found && !strings.HasPrefix(name, "keys/") {
		name = before + "/acls/" + wire.HiddenToken
	}
	return name
}

// publicName hides the name after a route if that name may be a secret of any form.
func publicName(route, name string) string {
	switch route {
	case tokenPath:
		if name != access.TokenSelf {
			return wire.HiddenToken
		}
	case agentTokenPath:
		if tokens.ParseSlot(name) == "" {
			return wire.HiddenToken
		}
	case joinPath:
		if strings.Contains(name, "=") || strings.Contains(name, wire.JoinTokenPrefix) { // a cloud auto-join string may have credentials
			return wire.HiddenToken
		}
	case joinTokenPath:
		return wire.HiddenToken
	case queryPath: // whoever knows the ID of a prepared query without a name may run that query
		id, action, _ := strings.Cut(strings.TrimLeft(name, "./"), "/")
		if mayBeID(id) {
			return wire.HiddenToken + strings.TrimSuffix("/"+action, "/")
		}
	}
	return name
}

// idParams are the parameters whose values are the IDs of sessions and servers.
var idParams = []string{"acquire", "release", "id"}

// maxSearchedError is the length of the longest error that publicError searches. It returns a longer one unchanged.
const maxSearchedError = 8 << 10

// publicError returns the text of an error without the secrets of its request, because programs log the errors that they get.
// It keeps the IDs of objects, since clients compare those texts.
func (a *API) publicError(w *timedWriter, r *http.Request, err error) string {
	text := err.Error()
	if len(text) > maxSearchedError {
		return text
	}
	sent := a.parse(w, r)
	// A part of the error is hidden if it looks like a secret, and also occurs among the suspects. These are the token, a name in the
	// path that the log hides, and the parameters. The IDs of prepared queries, sessions and servers are no suspects.
	suspects := []string{sent.credential.Secret}
	if route, name := a.splitPath(r.URL.Path); name == wire.HiddenToken && route != queryPath {
		suspects = append(suspects, strings.TrimPrefix(r.URL.Path, route))
	}
	for _, p := range sent.q {
		if !slices.Contains(idParams, p.Name) {
			asWritten := strings.ReplaceAll(p.Value, " ", "+")     // see publicValue
			suspects = append(suspects, cmp.Or(asWritten, p.Name)) // in "?SECRET", the secret is the name
		}
	}
	suspectText := strings.ToLower(strings.Join(suspects, " ")) // errors have names of datacenters in lower case
	return redact.TextIf(text, func(part string) bool { return strings.Contains(suspectText, strings.ToLower(part)) })
}

// hideStrayToken hides a token in a path or a value. A token gets there if a script confuses ? and & when it appends the token to
// a URL.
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

// hideAfter keeps the first n segments of a path, and hides the rest.
func hideAfter(path string, n int) string {
	end := 0
	for range n + 1 {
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

var unescapeHidden = strings.NewReplacer("%3Chidden%3A", "<hidden:", "%3Chidden", "<hidden", "%3E", ">")

// readable prepares a part of a URL for the log: it unescapes "<hidden>", and limits the length.
func readable(s string) string { return clip(unescapeHidden.Replace(s), maxLoggedURL) }

package httpapi

import (
	"bytes"
	"context"
	"io"
	"maps"
	"net/http"
	"strings"

	"lictor/agent/httpapi/handler"
	"lictor/internal/limit"
)

// This file hands requests to the web pages (package ui). A page gets its data by calling this API inside the process. The checks that
// depend on the visitor's browser are made here, before the page runs.

// servePage checks a request for a web page, reads its body, and passes it to Config.Pages. A page that waits for changes in the
// cluster ends when the agent stops.
func (a *API) servePage(w http.ResponseWriter, r *http.Request) error {
	// A site may have CORS access to the API (response_headers). It must not read the pages, which contain CSRF tokens.
	maps.DeleteFunc(w.Header(), func(name string, _ []string) bool { return strings.HasPrefix(name, "Access-Control-") })
	// The page's own requests to this API do not carry the browser's headers, so this check must be made here.
	if a.isCrossSite(r) && r.Header.Get("Sec-Fetch-Mode") != "navigate" { // another site may have links to the pages
		return errOtherSite
	}
	if fromHealthCheck(r) {
		if r.URL.Path == a.cfg.PagesPath && !mayWrite(r.Method) {
			// The check is about this agent. It must not fail or time out because the front page waits for the servers.
			handler.WriteText(w, http.StatusOK, "The web UI is available.\n")
			return nil
		}
		r = r.WithContext(context.WithValue(r.Context(), checkedPageKey{}, true))
	}
	if strings.Count(r.URL.RawQuery, "&") >= maxParams {
		return handler.Errorf(http.StatusBadRequest, "Invalid query string: %s", errManyParams)
	}
	// Unlike the API, the pages take no token from the URL: a link must not decide with whose token a visitor acts.
	proxyToken, err := headerToken(r.Header)
	if err != nil {
		return err
	}
	if r.Method == http.MethodGet { // a page may wait for minutes, and must hold no memory meanwhile
		r.Body = http.NoBody
	}
	// The largest form has the value of a KV entry.
	form := &handler.Route{Body: handler.FormBody, MaxBody: largestForm(a.cfg.Data.KVMaxValueSize), Setting: limit.ValueSize}
	req := a.env.NewRequest(r, form, nil, a.pageCredential(r))
	defer req.Release()
	if err := req.LimitBody(w); err != nil {
		return err
	}
	body, err := req.ReadBody(w)
	if err != nil {
		return req.ExplainRefusal(err)
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(a.stopping, cancel)()
	r = r.Clone(ctx)
	r.Header.Set(tokenHeader, proxyToken)
	r.Body = http.MaxBytesReader(w, io.NopCloser(bytes.NewReader(body)), form.MaxBody) // otherwise ParseForm has a limit of its own
	a.cfg.Pages.ServeHTTP(w, r)
	return nil
}

// isPage reports whether a path belongs to the web pages.
func (a *API) isPage(path string) bool {
	return a.cfg.Pages != nil && strings.HasPrefix(path, a.cfg.PagesPath) && !strings.HasPrefix(path, "/v1/") && !a.isProfile(path)
}

// pageCredential returns the token of a visitor of the web pages. It prefers the token of the visitor's login, then a token in the
// headers, which a proxy may have set, and then the agent's default token.
func (a *API) pageCredential(r *http.Request) handler.Credential {
	if a.cfg.PageToken != nil {
		if secret := a.cfg.PageToken(r); secret != "" {
			return handler.Credential{Secret: secret}
		}
	}
	if secret, err := headerToken(r.Header); secret != "" || err != nil { // servePage reports the error
		return handler.Credential{Secret: secret}
	}
	return a.env.DefaultCredential()
}

// formGrowth is the factor by which a value can grow when a browser sends it in a form. A line feed becomes %0D%0A.
const formGrowth = 6

// otherFieldsSize is the room for the fields of a form besides its value, in bytes.
const otherFieldsSize = 4 << 10

// largestForm returns how many bytes a form with a value of the given size can have.
func largestForm(value int64) int64 { return formGrowth*value + otherFieldsSize }

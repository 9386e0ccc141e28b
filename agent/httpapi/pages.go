package httpapi

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"

	"lictor/agent/services/checks"
)

// servePage serves a web page. A page that follows the cluster ends when the agent stops.
func (a *API) servePage(w http.ResponseWriter, r *http.Request) error {
	// The requests that a page sends to this API do not have these headers.
	if len(r.Header[checks.Mark]) > 0 {
		return errCheck
	}
	if a.otherSite(r) && r.Header.Get("Sec-Fetch-Mode") != "navigate" { // another site may have links to the pages
		return errOtherSite
	}
	row := &compiled{route: route{path: kvPath}, limit: largestForm(a.cfg.Data.KVMaxValueSize), setting: "limits.kv_max_value_size"}
	req := &request{Request: r, credential: a.pageCredential(r), row: row, held: a.held(r)}
	defer req.held.release()
	if err := a.limitBody(w, req); err != nil {
		return err
	}
	body, err := readBody(w, req)
	if err != nil {
		return a.explainRefusal(req, err)
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(a.finishing, cancel)()
	r = r.WithContext(ctx)
	r.Body = io.NopCloser(bytes.NewReader(body))
	a.cfg.Pages.ServeHTTP(w, r)
	return nil
}

// isPage reports whether a path belongs to the web pages.
func (a *API) isPage(path string) bool {
	return a.cfg.Pages != nil && strings.HasPrefix(path, a.cfg.PagesPath) && !strings.HasPrefix(path, "/v1/") &&
		!(a.debug.Load() && strings.HasPrefix(path, debugPath))
}

// pageCredential returns the token of a visitor of the web pages.
func (a *API) pageCredential(r *http.Request) credential {
	if a.cfg.PageToken != nil {
		if secret := a.cfg.PageToken(r); secret != "" {
			return credential{secret: secret}
		}
	}
	return a.agentCredential()
}

// formGrowth is how much longer a value can get when a browser sends it in a form.
const formGrowth = 3

// largestForm returns how many bytes a form with a value of the given size can have.
func largestForm(value int64) int64 { return formGrowth*value + firstRead }

// isLogin reports whether a request only begins or ends a login on the web pages.
func (a *API) isLogin(path string) bool {
	below, ok := strings.CutPrefix(path, a.cfg.PagesPath)
	return a.cfg.Pages != nil && ok && (below == "access" || below == "access/logout")
}

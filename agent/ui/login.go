package ui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"lictor/rpc/wire"
)

// This file has logging in and out, the way back to the page that asked for a login, and the visitor's name in the header.

// nextParam is the query parameter of the login form that has the URL to which the browser returns.
const nextParam = "next"

// ownURL returns the URL of the page that address names, or "" if address is not the path of a page. Anybody can put an address
// into a link, so the result is built anew by pageURL, and cannot lead anywhere else.
func (u *UI) ownURL(address string) string {
	to, err := url.Parse(address)
	if err != nil || !strings.HasPrefix(address, u.cfg.Path) || to.Host != "" {
		return ""
	}
	name, subpath, _ := strings.Cut(strings.TrimPrefix(to.Path, u.cfg.Path), "/")
	if u.pageNamed(name) == nil || name == "" && subpath != "" || name == "access" && subpath == "logout" {
		return ""
	}
	query := to.Query()
	for _, param := range []string{nextParam, "live", "token"} { // links to Consul's pages may have a token
		query.Del(param)
	}
	return withQuery(u.pageURL(name, subpath, ""), query)
}

// Next returns the URL of the page that has asked for a login, or "" if the request names none.
func (v *visit) Next() string { return v.u.ownURL(v.r.URL.Query().Get(nextParam)) }

// ToLogin returns the URL of a login form that returns to this page. That also works after a refused form, because the action
// of each form is the URL of its page.
func (s pageData) ToLogin() string {
	login := s.To("access")
	next := cmp.Or(s.Visitor.Next(), s.ownURL(s.Visitor.r.URL.RequestURI()))
	if next == "" || next == login {
		return login
	}
	return withQuery(login, url.Values{nextParam: {next}})
}

// OffersLogin reports whether the page shows a refused form again. Such a form gets a field for a token, so that the visitor can log
// in without losing the input.
func (s pageData) OffersLogin() bool {
	return s.Denied && s.Content != nil && !s.cfg.NoACLs
}

// IsLogin reports whether the page is the login form.
func (s pageData) IsLogin() bool {
	p, ok := s.Content.(*accessPage)
	return ok && p.Kind == ""
}

// changeLogin answers the forms that log in and out.
func (u *UI) changeLogin(v *visit, subpath string) (string, error) {
	accessURL := u.pageURL("access", "", v.dc)
	if subpath == "logout" {
		v.logOut()
		v.newCookies = append(v.newCookies, v.expiredCookie(v.cookieName()))
		return accessURL, nil
	}
	if err := v.logIn(); err != nil {
		return "", formError{err, &accessPage{}}
	}
	return cmp.Or(v.Next(), accessURL), nil
}

// logIn begins a session with the token in the form, in place of the visitor's present one. If it fails, nothing changes.
func (v *visit) logIn() error {
	candidate := *v
	candidate.loginToken = strings.TrimSpace(v.r.PostForm.Get("token"))
	if candidate.loginToken == "" || candidate.loginToken == wire.ACLAnonymousSecret {
		return failure{http.StatusBadRequest, "Enter a token to log in."}
	}
	_, err := candidate.self()
	if denied(err) && errors.Is(err, wire.ErrACLNotFound) {
		return failure{statusOf(err), "This token was not found in " + v.datacenter() + " (ACL not found). " +
			"Check for typos, and enter the SecretID, not the AccessorID."}
	}
	if err != nil {
		return err
	}
	v.logOut()
	v.loginToken, v.sessionID = candidate.loginToken, v.u.sessions.begin(candidate.loginToken, v.from)
	v.LostLogin, v.loginEnded = "", false
	v.newCookies = append(v.newCookies, v.cookie(v.cookieName(), v.sessionID))
	return nil
}

// logOut ends the session.
func (v *visit) logOut() {
	v.u.sessions.end(v.sessionID)
	v.loginToken, v.sessionID = "", ""
}

// identity is what the header says about the visitor's token.
type identity struct {
	Name string // the description of the token, or else its accessor ID; "" if the servers do not answer
}

// Identity returns who the visitor is, or nil if the visitor has no valid token.
func (s pageData) Identity() *identity {
	if !s.Visitor.HasToken() {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.Visitor.r.Context(), headerTimeout)
	defer cancel()
	v := *s.Visitor
	v.r = v.r.WithContext(ctx)
	token, err := v.self()
	switch {
	case denied(err):
		return nil
	case err != nil || token == nil:
		return &identity{}
	}
	return &identity{Name: clip(token.Title())}
}

package ui

import (
	"cmp"
	"net/http"

	"lictor/rpc/wire"
)

// This file runs the forms of all pages.

// formError is the error of a failed form. page is the content that shows the form again, with the visitor's input.
type formError struct {
	error
	page any
}

func (n formError) Unwrap() error { return n.error }

// serveForm runs the action of a form, and then redirects the browser to a page. If the action has set v.showOnce, serveForm answers
// with that content instead.
func (u *UI) serveForm(w http.ResponseWriter, v *visit, p *page, subpath string) {
	if err := v.r.ParseForm(); err != nil {
		u.fail(w, v, p, failure{http.StatusBadRequest, "The form could not be read: " + err.Error()})
		return
	}
	isLogin := p.Name == "access" && subpath == ""
	if err := v.checkForm(isLogin); err != nil {
		u.fail(w, v, p, err)
		return
	}
	v.w = w
	v.dc = cmp.Or(wire.Fold(v.r.PostForm.Get("dc")), v.dc)
	if !isLogin && !u.cfg.NoACLs && v.r.PostForm.Get("token") != "" { // see pageData.OffersLogin
		v.loginErr = v.logIn()
	}
	location, err := p.act(v, subpath)
	if err != nil {
		u.fail(w, v, p, err)
		return
	}
	if d, ok := v.showOnce.(download); ok {
		d.send(w)
		return
	}
	if v.showOnce != nil {
		s := u.newPageData(v, p)
		s.Content = v.showOnce
		u.write(w, s, http.StatusOK)
		return
	}
	w.Header().Set("Location", location) // http.Redirect would clean the path, and so change a KV key that has "//"
	w.WriteHeader(http.StatusSeeOther)
}

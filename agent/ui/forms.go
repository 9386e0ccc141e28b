package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"sync"
	"time"

	"lictor/rpc/wire"
)

// This file runs the forms of all pages. A form that is sent twice acts once, and both requests get the same response. After a double
// click, the browser has abandoned the first request, and shows only the response to the second.

// pageIDField is the hidden field with the PageID.
const pageIDField = "page_id"

// repeatWindow is how long the outcome of a change is kept for a repeated request.
const repeatWindow = 10 * time.Second

// PageID identifies a page in one tab, until it is loaded anew. It tells a repeated request from a new one with the same input.
func (v *visit) PageID() string {
	if v.pageID == "" {
		v.pageID = rand.Text()
	}
	return v.pageID
}

// formError is the error of a failed form. page is the content that shows the form again, with the visitor's input.
type formError struct {
	error
	page any
}

func (n formError) Unwrap() error { return n.error }

// outcome is what the action of a form has done.
type outcome struct {
	formEffects
	location string
	err      error
}

// formEffects is what an action adds to the response.
type formEffects struct {
	newCookies []*http.Cookie
	changed    bool // the action has changed something in the cluster
	// showOnce is the content that the response shows in place of a redirect. It is for content that no URL may show again, such as
	// the secret of a new token.
	showOnce any
}

// serveForm runs the action of a form, and then redirects the browser to a page. If the action has set showOnce, serveForm answers
// with that content instead.
func (u *UI) serveForm(w http.ResponseWriter, v *visit, p *page, subpath string) {
	if err := v.r.ParseForm(); err != nil {
		u.fail(w, v, p, failure{http.StatusBadRequest, "The form could not be read: " + err.Error()})
		return
	}
	v.r = v.r.WithContext(context.WithoutCancel(v.r.Context())) // an action must not stop halfway because the browser has left
	done := u.submitOnce(v, func() outcome {
		location, err := v.submit(p, subpath)
		return outcome{v.formEffects, location, err}
	})
	for _, c := range done.newCookies {
		http.SetCookie(w, c)
	}
	switch file, isFile := done.showOnce.(download); {
	case done.err != nil:
		u.fail(w, v, p, done.err)
	case isFile:
		file.send(w)
	case done.showOnce != nil:
		s := u.newPageData(v, p)
		s.Content = done.showOnce
		u.write(w, s, http.StatusOK)
	default:
		w.Header().Set("Location", done.location) // http.Redirect would clean the path, and so change a KV key that has "//"
		w.WriteHeader(http.StatusSeeOther)
	}
}

// submitOnce calls act, unless the same form is being handled, or has changed something within repeatWindow. It then returns the outcome
// of that request. A form is the same only if it is sent with the same ACL token, because the outcome may contain a secret.
func (u *UI) submitOnce(v *visit, act func() outcome) (done outcome) {
	form := v.r.PostForm
	if !form.Has(pageIDField) { // the sender is a program
		return act()
	}
	id := v.sign("form", v.r.URL.RequestURI(), form.Encode(), cmp.Or(form.Get("token"), v.token()), v.from.binding())
	first, isRepeat := u.submissions.LoadOrStore(id, sync.OnceValue(act))
	defer func() {
		switch {
		case isRepeat:
		case done.changed:
			time.AfterFunc(repeatWindow, func() { u.submissions.Delete(id) })
		default:
			u.submissions.Delete(id)
		}
	}()
	return first.(func() outcome)()
}

// submit checks where a form comes from, and runs its action.
func (v *visit) submit(p *page, subpath string) (location string, err error) {
	isLogin := p.Name == "access" && subpath == ""
	if err := v.checkForm(isLogin); err != nil {
		return "", err
	}
	v.dc = cmp.Or(wire.Fold(v.r.PostForm.Get("dc")), v.dc)
	if !isLogin && !v.u.cfg.NoACLs && v.r.PostForm.Get("token") != "" { // see pageData.OffersLogin
		v.loginErr = v.logIn()
	}
	return p.act(v, subpath)
}

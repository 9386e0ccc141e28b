package ui

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
)

// This file protects forms against cross-site request forgery (CSRF), with a form token that is an HMAC of a cookie. SameSite is not
// enough: a browser also sends the cookie of lictor.example.com with a form of wiki.example.com. The Origin header is not enough
// either: behind a proxy that replaces Host, the agent cannot tell which of the names in allowed_hosts is its own.

// formTokenField is the hidden field that each form with the method POST has.
const formTokenField = "form_token"

var errForeignForm = failure{http.StatusForbidden,
	"Nothing was changed: this form came from another site, or was loaded before you logged in. Go back, and submit it again. " +
		"If that does not help, a load balancer may have sent the form to another agent: make it forward the Host header."}

// FormToken returns the value of formTokenField for this visitor. Other sites can neither read nor guess it.
func (v *visit) FormToken() string {
	if v.LoggedIn() {
		return v.sessionFormToken()
	}
	return v.browserFormToken()
}

func (v *visit) sessionFormToken() string { return v.sign("session", v.sessionID) }

// browserFormToken returns the form token of a visitor who has not logged in. Signing browserCookie alone would not be enough: an
// attacker could fetch a cookie with its form token, and plant that cookie from another site in the same domain. So the HMAC also
// covers the sources of the visitor's rights: the address, the connection, and the ACL token that a proxy has added.
func (v *visit) browserFormToken() string {
	return v.sign("browser", v.browserID, v.from.binding(), v.standing(), v.r.Header.Get(tokenHeader))
}

func (v *visit) sign(fields ...string) string {
	mac := hmac.New(sha256.New, v.u.formKey[:])
	fmt.Fprintf(mac, "%q", fields)
	return hex.EncodeToString(mac.Sum(nil))
}

const browserCookieSuffix = "_form"

// browserCookie returns the name of the cookie from which the form token is derived if the visitor has not logged in.
func (v *visit) browserCookie() string { return v.cookieName() + browserCookieSuffix }

// identifyBrowser sets browserCookie if the visitor needs it.
func (v *visit) identifyBrowser(w http.ResponseWriter) {
	if !v.LoggedIn() && v.browserID == "" {
		v.browserID = rand.Text()
		http.SetCookie(w, v.cookie(v.browserCookie(), v.browserID))
	}
}

// checkForm returns an error unless the form is from a page that this agent has given to the visitor. There are three proofs:
//   - the browser names this agent as the origin. That also works after another login, after a restart, and at another agent;
//   - the form token of the login session;
//   - the form token of the browser cookie.
//
// The last proof does not count for a visitor who has logged in, except for the login form (isLogin).
func (v *visit) checkForm(isLogin bool) error {
	// The login form may have been rendered without the session, because a browser that follows a link from another site
	// does not send the session cookie.
	usesLogin := v.LoggedIn() && !isLogin
	switch {
	case v.certainlyOwnOrigin(), v.LoggedIn() && v.hasFormToken(v.sessionFormToken()):
		return nil
	case usesLogin:
		return errForeignForm
	case v.browserID != "" && v.hasFormToken(v.browserFormToken()), v.isProgram():
		return nil
	}
	return errForeignForm
}

func (v *visit) hasFormToken(want string) bool {
	return hmac.Equal([]byte(v.r.PostForm.Get(formTokenField)), []byte(want))
}

// isProgram reports whether the sender is not a browser. All browsers send Accept-Language, and no page can remove that header.
func (v *visit) isProgram() bool {
	return v.r.Header.Get("Origin") == "" && len(v.r.Header["Accept-Language"]) == 0
}

// certainlyOwnOrigin reports whether the request comes from a page with the same host and port. No page can set Sec-Fetch-Site, or send
// X-Forwarded-Host to another site. The API has already refused an origin that may be due to DNS rebinding.
func (v *visit) certainlyOwnOrigin() bool {
	u, err := url.Parse(v.r.Header.Get("Origin"))
	if err != nil || u.Host == "" {
		return false
	}
	browserConfirms := v.r.Header.Get("Sec-Fetch-Site") == "same-origin"
	return u.Host == v.r.Host || u.Host == v.r.Header.Get("X-Forwarded-Host") || browserConfirms
}

package ui

import (
	"crypto/hmac"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
)

// This file takes the confirmation of a form, such as "Saved key a in dc1.", to the page that follows. The text travels in a cookie, so
// that no link or reload can show it. The cookie is signed for one visitor, because other sites in the same domain can set cookies.

// confirmationSeconds is how long the browser keeps a confirmation that no page has shown.
const confirmationSeconds = 60

func (v *visit) confirmationCookie() string {
	return strings.Replace(v.cookieName(), "session", "confirmation", 1)
}

// confirm makes the next page say what a form has done. action is a verb such as "Saved", and object is what it was done to.
func (v *visit) confirm(action, object string) {
	text := base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, "%s %s in %s.", action, clip(object), v.datacenter()))
	c := v.cookie(v.confirmationCookie(), text+"."+v.sign("confirmation", text, v.from.binding()))
	c.MaxAge = confirmationSeconds
	v.newCookies, v.changed = append(v.newCookies, c), true
}

// takeConfirmation returns the confirmation of the visitor's last form, or "" if there is none. It deletes the cookie.
func (v *visit) takeConfirmation(w http.ResponseWriter) string {
	c, err := v.r.Cookie(v.confirmationCookie())
	if err != nil {
		return ""
	}
	http.SetCookie(w, v.expiredCookie(c.Name))
	encoded, signature, _ := strings.Cut(c.Value, ".")
	text, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || !hmac.Equal([]byte(signature), []byte(v.sign("confirmation", encoded, v.from.binding()))) {
		return ""
	}
	return string(text)
}

// savedOrCreated returns the action for the confirmation of a write.
func savedOrCreated(isNew bool) string {
	if isNew {
		return "Created"
	}
	return "Saved"
}

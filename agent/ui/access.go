package ui

import (
	"net/http"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

type accessPage struct {
	Off      bool // access control is off
	Self     *aclToken
	Tokens   []aclToken
	Policies []aclPolicy
	Hidden   string // why there are no lists
}

type aclToken struct {
	AccessorID, Description string
	Policies, Roles         []struct{ ID, Name string }
	Local                   bool
	ExpirationTime          string
}

type aclPolicy struct{ ID, Name, Description string }

func (u *UI) access(v *visit, rest string) (any, error) {
	if rest != "" {
		return nil, failure{http.StatusNotFound, "There is no such page."}
	}
	p := &accessPage{}
	if v.LoggedIn() {
		switch err := v.get("/v1/acl/token/self", nil, &p.Self); statusOf(err) {
		case http.StatusOK:
		case http.StatusForbidden, http.StatusUnauthorized: // the token was deleted or has expired
			v.logOut()
		default:
			return nil, err
		}
	}
	err := v.get("/v1/acl/tokens", nil, &p.Tokens)
	if err != nil && strings.Contains(err.Error(), string(wire.ErrACLDisabled)) {
		p.Off = true
		return p, nil
	}
	if err == nil {
		err = v.get("/v1/acl/policies", nil, &p.Policies)
	}
	if err != nil {
		p.Hidden = err.Error()
	}
	slices.SortFunc(p.Tokens, func(a, b aclToken) int {
		return strings.Compare(a.Description+a.AccessorID, b.Description+b.AccessorID)
	})
	return p, nil
}

// changeLogin begins or ends a session.
func (u *UI) changeLogin(v *visit, rest string) (string, error) {
	v.logOut()
	if rest == "logout" {
		v.remember("")
		return u.address("access", "", v.dc), nil
	}
	v.token = strings.TrimSpace(v.r.PostForm.Get("token"))
	if v.token == "" || v.token == wire.ACLAnonymousSecret {
		return "", v.notLoggedIn(failure{http.StatusBadRequest, "Give a token to log in."})
	}
	if err := v.get("/v1/acl/token/self", nil, nil); err != nil {
		return "", v.notLoggedIn(err)
	}
	v.remember(u.sessions.begin(v.token, v.from()))
	return u.address("access", "", v.dc), nil
}

// notLoggedIn returns why a login has failed, together with the form for another try.
func (v *visit) notLoggedIn(err error) error {
	v.token = ""
	if denied(err) && strings.Contains(err.Error(), string(wire.ErrACLNotFound)) {
		err = failure{statusOf(err), "This token is not known in " + v.datacenter() + " (ACL not found). Look for a typing mistake, and give its SecretID, not its AccessorID."}
	}
	return notSaved{err, &accessPage{Hidden: "Log in to see them."}}
}

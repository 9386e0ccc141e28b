package ui

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file has the login, the lists of tokens, policies and roles, and the question who may use a key. The pages of Access
// do not follow the cluster: lists of tokens are long, and no news may touch a form or a secret.

// accessPage is any page of Access. The fields that are set say which.
type accessPage struct {
	Off       bool       // access control is off
	Self      *aclObject // the token with which the visitor asks; nil if it is unknown
	Hidden    string     // why the visitor may not see what he has asked for
	Front     bool       // the page of the menu, which has the login
	MayChange bool
	Primary   string // the primary datacenter; "" if the page shows that one
	uncopied  bool   // the datacenter has no tokens of its own

	Kind  aclKind
	Roles map[string]*aclObject // by ID, to show what they hold

	// A list, or the tokens that use Object.
	Rows       []*aclObject
	Found, All int
	turns

	Permitted *wire.ACLPermitted // of a list, only the settings; nil if the servers cannot tell
	Key       string             // that somebody has asked about
	Writers   int

	Object   *aclObject
	Rules    []*wire.ACLPolicy // that Object has
	InRoles  []*aclObject      // the roles that have Object
	Own      bool              // Object is the visitor's token, or that has it
	Last     bool              // without Object, nobody may manage access control for good
	Form     *aclForm
	Current  *aclObject // what somebody else has saved since Form was made
	Question bool       // whether to delete Object
	Secret   string     // of a token that was just made
}

// aclKind is a kind of objects, by its name in the addresses of lists.
type aclKind string

const (
	tokens   aclKind = "tokens"
	policies aclKind = "policies"
	roles    aclKind = "roles"
)

var aclKinds = map[aclKind]string{tokens: "token", policies: "policy", roles: "role"}

// One returns the word for one object, and Heading that for the list.
func (k aclKind) One() string     { return aclKinds[k] }
func (k aclKind) Heading() string { return strings.ToUpper(string(k[:1])) + string(k[1:]) }

// Kinds returns the kinds in the order of the menu.
func (*accessPage) Kinds() []aclKind { return []aclKind{tokens, policies, roles} }

// Subject returns what the page is about.
func (p *accessPage) Subject() string {
	if p.Object != nil {
		return p.Object.Title()
	}
	return p.Key
}

var errNoPage = failure{http.StatusNotFound, "There is no such page."}

// access returns the page KIND, KIND?new, KIND/ID, KIND/ID?edit, KIND/ID?delete or who?q=KEY.
func (u *UI) access(v *visit, rest string) (any, error) {
	name, id, _ := strings.Cut(rest, "/")
	kind := cmp.Or(aclKind(name), tokens)
	if kind.One() == "" && rest != "who" {
		return nil, errNoPage
	}
	p, query := newAccessPage(v, kind), v.r.URL.Query()
	p.Front = rest == ""
	var err error
	switch {
	case rest == "who":
		err = p.askWho(v, query.Get("q"))
	case id != "":
		err = p.show(v, id, query.Has("edit"), query.Has("delete"))
	case query.Has("new") && p.MayChange:
		p.Form = p.form(v, &aclObject{})
	default:
		err = p.list(v)
	}
	switch {
	case err != nil && strings.Contains(err.Error(), string(wire.ErrACLDisabled)):
		return &accessPage{Off: true}, nil
	case denied(err):
		return &accessPage{Self: p.Self, Hidden: err.Error()}, nil
	}
	return p, err
}

// newAccessPage returns what all pages need. If the API does not tell something, the next request says why.
func newAccessPage(v *visit, kind aclKind) *accessPage {
	p := &accessPage{Kind: kind}
	var err error
	if p.Self, err = v.self(); denied(err) { // the token was deleted or has expired
		v.logOut()
	}
	var copies wire.ACLReplicationStatus
	if v.get("/v1/acl/replication", nil, &copies) == nil && copies.Enabled {
		p.Primary, p.uncopied = copies.SourceDatacenter, copies.ReplicationType != "tokens"
	}
	var answers []wire.ACLAuthorization
	err = v.call(http.MethodPost, "/v1/internal/acl/authorize", nil, `[{"Resource":"acl","Access":"write"}]`, &answers)
	refused := denied(err) || len(answers) == 1 && !answers[0].Allow // old servers of Consul cannot tell
	p.MayChange = v.mayWrite() == nil && !refused
	return p
}

// in returns the same visit in another datacenter; with "", in the same one.
func (v *visit) in(dc string) *visit {
	there := *v
	there.dc = cmp.Or(dc, v.dc)
	return &there
}

// self returns the visitor's token. It may be a local one of this agent's datacenter, or of the one that the page shows.
func (v *visit) self() (token *aclObject, err error) {
	if err = v.get("/v1/acl/token/self", nil, &token); err != nil && !v.atHome() {
		err = v.in(v.u.cfg.Datacenter).get("/v1/acl/token/self", nil, &token)
	}
	return token, err
}

// objects returns the objects of a kind that count in the datacenter, in order.
func (p *accessPage) objects(v *visit, kind aclKind, filter url.Values) (list []*aclObject, err error) {
	if kind == tokens && p.uncopied {
		err = v.in(p.Primary).get("/v1/acl/tokens", filter, &list)
		list = slices.DeleteFunc(list, func(t *aclObject) bool { return t.Local })
	} else {
		err = v.get("/v1/acl/"+string(kind), filter, &list)
	}
	slices.SortFunc(list, func(a, b *aclObject) int {
		return cmp.Or(rank(a.AccessorID)-rank(b.AccessorID), strings.Compare(a.Title(), b.Title()), strings.Compare(a.AccessorID, b.AccessorID))
	})
	return list, err
}

// rank puts the anonymous token before the others, because everybody has its rights.
func rank(accessor string) int {
	if accessor == wire.ACLAnonymousAccessor {
		return 0
	}
	return 1
}

// readRoles sets p.Roles, and returns them in order.
func (p *accessPage) readRoles(v *visit) ([]*aclObject, error) {
	list, err := p.objects(v, roles, nil)
	p.Roles = map[string]*aclObject{}
	for _, r := range list {
		p.Roles[r.ID] = r
	}
	return list, err
}

// list finds the objects that have all words of a search.
func (p *accessPage) list(v *visit) error {
	list, err := p.readRoles(v)
	if err == nil && p.Kind != roles {
		list, err = p.objects(v, p.Kind, nil)
	}
	if err != nil {
		return err
	}
	p.All = len(list)
	for _, o := range list {
		o.roles = p.Roles
	}
	list = search(v, list)
	p.Found = len(list)
	p.Rows, p.turns = turn(v.r.URL, list)
	_ = v.get(permittedPath, nil, &p.Permitted) // servers of Consul cannot tell
	return nil
}

// Mood and texts make objects the rows of a search. It also looks at what the roles of a token hold.
func (o *aclObject) Mood() string { return "" }
func (o *aclObject) texts() []string {
	texts := slices.Concat([]string{o.Key(), o.Name, o.Description, o.AuthMethod}, o.Identities(), linkNames(o.Policies))
	for _, link := range o.Roles {
		texts = append(texts, cmp.Or(o.roles[link.ID], &aclObject{}).texts()...)
	}
	return texts
}

const permittedPath = "/v1/acl/permitted"

// ToWho returns the address of the page that says who may use a key.
func (s shown) ToWho(key string) string {
	return s.Link("access", "who", "q") + url.QueryEscape(key) // q is the last parameter
}

// askWho asks the servers which tokens may write or read a key.
func (p *accessPage) askWho(v *visit, key string) error {
	query := url.Values{}
	if p.Key = key; key != "" {
		query = url.Values{"resource": {"key"}, "segment": {key}}
	}
	if err := v.get(permittedPath, query, &p.Permitted); err != nil {
		if strings.Contains(err.Error(), string(wire.ErrNoMethod)) {
			return failure{statusOf(err), "The servers cannot tell who may use a key: they run Consul, or an older release of Lictor."}
		}
		return err
	}
	list := p.Permitted.Tokens
	slices.SortStableFunc(list, func(a, b wire.ACLPermit) int { // "write" sorts before "read"
		return cmp.Or(strings.Compare(b.Access, a.Access), rank(a.AccessorID)-rank(b.AccessorID), strings.Compare(a.Description, b.Description))
	})
	for p.Writers < len(list) && list[p.Writers].Access == "write" {
		p.Writers++
	}
	p.Found = len(list) - p.Writers
	p.Permitted.Tokens, p.turns = turn(v.r.URL, list)
	return nil
}

// changeAccess does what a form of Access asks for.
func (u *UI) changeAccess(v *visit, rest string) (string, error) {
	name, id, _ := strings.Cut(rest, "/")
	switch kind := aclKind(name); {
	case rest == "" || rest == "logout":
		return u.changeLogin(v, rest)
	case kind.One() == "":
		return "", errNoPage
	case v.r.PostForm.Has("delete"):
		return newAccessPage(v, kind).delete(v, id)
	default:
		return newAccessPage(v, kind).save(v, id)
	}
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
	if _, err := v.self(); err != nil {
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
	return notSaved{err, &accessPage{}}
}
